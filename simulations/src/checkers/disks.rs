//! I14: what a disk has is what its node held when it was last synced. Nothing comes back from it that has expired while
//! the cluster lived.
use std::collections::BTreeSet;

use anyhow::ensure;
use orbweb::delivery::core::Core;
use orbweb::ownership::holding::Holding;
use orbweb::ownership::replay::OnDisk;
use orbweb::protocol::channel::Channel;
use orbweb::protocol::ids::Slot;
use orbweb::protocol::message::OperationId;
use orbweb::protocol::time::Millis;
use orbweb::protocol::user::{Stamp, Stamped};
use orbweb::protocol::value::ValueKey;

use super::kept::payload;
use crate::clients::{Clients, FLEETING};

/// A publication may be acknowledged, and be written to a disk, so long before its time to live begins there. It begins
/// anew once if the publication is merged into a stream.
const MAY_LAST_MS: u64 = 2 * FLEETING.history_ttl_ms + 400;

/// A part of a holding that doesn't expire within a run.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Lasting<'a> {
    Publication(&'a Channel, OperationId),
    User(&'a Channel, Vec<&'a Stamped>),
    Value(ValueKey, Stamp),
}

fn lasting(holding: &Holding) -> BTreeSet<Lasting<'_>> {
    let publications = holding.publications();
    let lasting = publications.filter(|(channel, ..)| channel.as_str().starts_with('c'));
    let lasting = lasting.map(|(channel, operation, _)| Lasting::Publication(channel, operation));
    let users = holding.users().map(|(user, it)| Lasting::User(user, it.changes().collect()));
    let values = holding.values.copies(Millis(0)).map(|it| Lasting::Value(it.key, it.stamp));
    lasting.chain(users).chain(values).collect()
}

/// Compares a disk, right after a sync, with what its node holds.
pub(crate) fn check(kept: &OnDisk, core: &Core, slots: u16) -> anyhow::Result<()> {
    for slot in (0..slots).map(Slot) {
        let held = core.ownership().holding(slot).map(lasting).unwrap_or_default();
        let on_disk = kept.holdings().find(|(other, _)| *other == slot);
        let on_disk = on_disk.map(|(_, holding)| lasting(holding)).unwrap_or_default();
        ensure!(
            held == on_disk,
            "I14: the disk lacks {:?} of {slot:?}, and has {:?} instead",
            held.difference(&on_disk).take(3).collect::<Vec<_>>(),
            on_disk.difference(&held).take(3).collect::<Vec<_>>(),
        );
    }
    Ok(())
}

/// Checks a node that has just taken back what its disk has. `lived_ms` says how old the cluster was at some time.
pub(crate) fn check_fresh(
    core: &Core,
    clients: &Clients,
    slots: u16,
    now: u64,
    lived_ms: impl Fn(u64) -> u64,
) -> anyhow::Result<()> {
    let holdings = (0..slots).map(Slot).filter_map(|slot| core.ownership().holding(slot));
    // Nobody is shown what isn't committed. It stays for as long as its sender may send it again.
    let shown = holdings.flat_map(Holding::streams).flat_map(|(channel, stream)| {
        let committed = stream.committed().offset;
        let entries = stream.entries().filter(move |it| it.publication.offset <= committed);
        entries.map(move |entry| (channel, &entry.publication.message))
    });
    for (channel, message) in shown {
        let payload = payload(&message.data)?;
        let Some(at) = clients.acknowledged_at.get(&payload) else { continue };
        let age_ms = lived_ms(now) - lived_ms(*at);
        ensure!(
            !channel.as_str().starts_with('x') || age_ms <= MAY_LAST_MS,
            "I14: {payload} of {channel} has expired, and is back after {age_ms} ms"
        );
    }
    Ok(())
}
