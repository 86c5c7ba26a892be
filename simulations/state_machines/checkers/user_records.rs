//! I1 for user records, which outlive connections. The owner's final record and every later read contain each
//! acknowledged change, unless a later change overwrote it. They contain nothing that was never written.
use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use orbweb_delivery::state_machine::StateMachine;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::user::{RecordField, UserChange};

/// A change, when it was requested, and when it was acknowledged, if at all.
#[derive(Clone, Debug)]
struct Write {
    change: UserChange,
    started_at: u64,
    acknowledged_at: Option<u64>,
}

/// All changes of a run, by inbox and field.
#[derive(Default)]
pub(crate) struct UserWrites {
    by_field: BTreeMap<(Channel, RecordField), Vec<Write>>,
}

impl UserWrites {
    /// Records the start of a write. Returns its index among the writes of its field.
    pub(crate) fn begin(&mut self, user: &Channel, change: UserChange, now: u64) -> usize {
        let writes = self.by_field.entry((user.clone(), change.field())).or_default();
        writes.push(Write { change, started_at: now, acknowledged_at: None });
        writes.len() - 1
    }

    pub(crate) fn acknowledge(
        &mut self,
        user: &Channel,
        field: RecordField,
        index: usize,
        now: u64,
    ) {
        if let Some(writes) = self.by_field.get_mut(&(user.clone(), field)) {
            writes[index].acknowledged_at = Some(now);
        }
    }

    /// Treats everything that was acknowledged since `at` as unknown.
    pub(crate) fn unacknowledge_since(&mut self, at: u64) {
        for write in self.by_field.values_mut().flatten() {
            write.acknowledged_at = write.acknowledged_at.filter(|acknowledged| *acknowledged < at);
        }
    }

    /// Checks a read of an attribute that was requested at `requested_at` and completes now.
    pub(crate) fn check_read(
        &self,
        user: &Channel,
        key: &str,
        read: Option<&[u8]>,
        requested_at: u64,
    ) -> anyhow::Result<()> {
        let field = RecordField::Attribute(key.into());
        let Some(writes) = self.by_field.get(&(user.clone(), field)) else {
            ensure!(read.is_none(), "I9: {user} has {key}, which was never written");
            return Ok(());
        };
        let before = |write: &&Write| write.acknowledged_at.is_some_and(|at| at < requested_at);
        let is_overwritten = |write: &Write| {
            let completed_at = write.acknowledged_at.unwrap_or(u64::MAX);
            writes.iter().filter(before).any(|later| later.started_at > completed_at)
        };
        let matches_read = |write: &&Write| match &write.change {
            UserChange::Set { value, .. } => read == Some(&value[..]),
            _ => read.is_none(),
        };
        let untouched = read.is_none() && !writes.iter().any(|write| before(&write));
        ensure!(
            untouched || writes.iter().filter(matches_read).any(|write| !is_overwritten(write)),
            "I1: stale read of {key} of {user}, requested at {requested_at}: got {read:?} after {writes:?}"
        );
        Ok(())
    }

    /// Checks the owners' records at the end. If a slot may have had two owners that did not know of each other
    /// (`partitioned`), an acknowledged change may lose to one from the other side, whichever started later.
    pub(crate) fn check(
        &self,
        nodes: &[(Incarnation, &StateMachine)],
        slots: u16,
        partitioned: bool,
    ) -> anyhow::Result<()> {
        for ((user, field), writes) in &self.by_field {
            let slot = user.slot(slots);
            let owner = nodes.iter().find(|(_, machine)| machine.ownership().owns(slot));
            let (_, machine) = owner.with_context(|| format!("{slot:?} has no owner"))?;
            let record = machine.ownership().slot_data(slot).and_then(|data| data.user(user));
            let last = record.and_then(|record| record.last(field)).map(|last| &last.change);
            let acknowledged = writes.iter().filter(|write| write.acknowledged_at.is_some());
            let Some(last) = last else {
                let lost = acknowledged.last();
                ensure!(lost.is_none(), "I1: {lost:?} of {user} was acknowledged and is lost");
                continue;
            };
            let candidates: Vec<&Write> = writes.iter().filter(|w| w.change == *last).collect();
            ensure!(!candidates.is_empty(), "I9: {user} has {last:?}, which was never written");
            let is_overwritten = |write: &Write| {
                let completed_at = write.acknowledged_at.unwrap_or(u64::MAX);
                acknowledged.clone().any(|later| later.started_at > completed_at)
            };
            ensure!(
                partitioned || candidates.iter().any(|write| !is_overwritten(write)),
                "I1: {user} has {last:?}, but a later change was acknowledged: {writes:?}"
            );
        }
        Ok(())
    }
}
