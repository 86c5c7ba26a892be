//! A node with subscribers discards the publications that a previous owner has already relayed.
use std::collections::BTreeMap;

use super::{Context, ROUND_MS};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::NumberedPublication;
use orbweb_protocol::time::Millis;
use orbweb_slots::origin::Origin;
use orbweb_streams::idempotency::IDEMPOTENCY_TTL_MS;

/// The recent deliveries, by the short form of the publisher's node.
#[derive(Debug, Default)]
pub(super) struct Duplicates(BTreeMap<Incarnation, Delivered>);

#[derive(Debug, Default)]
struct Delivered {
    /// Each publication below this number has arrived or was dropped.
    lowest_pending: u64,
    /// The last number in each channel, unless it is below `lowest_pending`.
    last_numbers: BTreeMap<Channel, u64>,
    last_arrival_at: Millis,
}

impl Duplicates {
    /// Whether the local subscribers must get a publication. It then counts as delivered.
    pub(super) fn is_new(
        &mut self,
        publisher: Incarnation,
        publication: &NumberedPublication,
        cx: &mut Context<'_>,
    ) -> bool {
        let NumberedPublication { number, lowest_pending, age_ms, slot, ref channel, .. } =
            *publication;
        let Some(interest) = cx.router.interests().get(slot, channel) else {
            cx.router.schedule_comparison(slot);
            return false;
        };

        // A subscriber that has just come from another node may have it already. The margin is for the two clocks.
        if age_ms > cx.now.since(interest.created_at) + ROUND_MS
            && !is_disabled(Rule::SkipBeforeSubscription)
        {
            return false;
        }

        let delivered = self.0.entry(Origin::shorten(publisher)).or_default();
        delivered.lowest_pending = delivered.lowest_pending.max(lowest_pending);
        delivered.last_arrival_at = cx.now;
        let last = delivered.last_numbers.entry(channel.clone()).or_default();
        let is_new = number > *last && number >= delivered.lowest_pending;
        *last = number.max(*last);
        is_new || is_disabled(Rule::DeliverOnce)
    }

    /// Drops the numbers that no publisher will send again.
    pub(super) fn expire(&mut self, cx: &Context<'_>) {
        self.0.retain(|publisher, Delivered { lowest_pending, last_numbers, last_arrival_at }| {
            let is_idle = cx.now.since(*last_arrival_at) > IDEMPOTENCY_TTL_MS;
            if is_idle && let Some(highest) = last_numbers.values().max() {
                *lowest_pending = (highest + 1).max(*lowest_pending);
            }
            last_numbers.retain(|_, number| number >= lowest_pending);

            // An owner that resumes after a long stall may still relay old copies.
            let mut live = cx.ownership.cluster_state().live.iter();
            !is_idle || live.any(|node| Origin::shorten(*node) == *publisher)
        });
    }
}
