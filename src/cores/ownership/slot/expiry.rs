//! Drops what has expired of a slot: publications, idle streams, values, tombstones, and an empty holding. Only the
//! owner decides which streams and tombstones are forgotten, and it tells its followers.
use super::host::SlotContext;
use super::owned::OwnedSlot;
use super::state::{Role, SlotState};
use super::values::OwnedValues;
use crate::mutant::{Rule, without};
use crate::ownership::data::holding::KEY_MS;
use crate::ownership::data::values::REPLY_MS;
use crate::protocol::peer::Change;

/// No operation of a gateway is on its way, or has a reply, once the gateway has been gone for so long.
const GATEWAY_GONE_MS: u64 = REPLY_MS / 2 * 3;

impl SlotState {
    /// Drops what has expired.
    pub(crate) fn expire(&mut self, cx: &mut SlotContext<'_>) {
        // A follower keeps streams and tombstones until the owner forgets them. A claimant decides nothing
        // before it owns the slot.
        let (owns, claims) = match self.role() {
            Role::Owner(_) => (true, false),
            Role::Claimant(_) => (false, true),
            Role::Idle | Role::Follower(_) => (false, false),
        };
        let outlook = cx.node.outlook.clone();
        // A living owner keeps this copy up to date, and then decides what is forgotten.
        let follows = self.following().is_some() && outlook.lives(self.promised().owner);
        let kept = claims || follows;
        if let Some(log) = self.owner_mut().and_then(|owned| owned.log.as_deref_mut()) {
            log.forget_gateways(|gateway| outlook.lives(gateway));
            log.shrink();
        }
        if let Some((following, _)) = self.following_mut() {
            following.shrink();
        }
        if let Some(owned) = self.owner_mut() {
            owned.workers.take_if(|workers| workers.expire(cx.now));
        }
        let mine = owns || claims || outlook.is_holder(cx.node.me, self.id);
        let coverage = self.coverage();
        let misses_replicas = cx.node.registry.misses_replicas(self.id);
        let awaits_holders =
            self.owner().is_some_and(|owned| owned.awaits_holders(cx.node, cx.now));
        let Some(holding) = self.holding_mut() else { return };
        let may_keep_tombstones =
            cx.node.memory.usage.is_half_free() && !without(Rule::KeepTombstones);
        if misses_replicas && may_keep_tombstones {
            holding.values.existing().into_iter().for_each(|it| it.keep_tombstones(cx.now));
        }
        holding.expire(cx.now, owns);
        holding.forget_gateways(|gateway| outlook.lives(gateway));
        // Nodes of version 4 compare fingerprints without ranges.
        let mut dropped = outlook.has_older_nodes && holding.drop_ranges();
        if mine {
            holding.touch(cx.now);
        } else if coverage.is_unneeded(holding.digest()) {
            let before = holding.digest();
            holding.forget_stale(cx.now);
            holding.forget_events();
            dropped |= holding.digest() != before;
        }
        let empty = holding.is_empty();
        let keeps_tombstones = kept || awaits_holders && may_keep_tombstones;
        let tombstones = if keeps_tombstones { vec![] } else { holding.idle_users(cx.now) };
        let idle_values = if kept { vec![] } else { holding.values.idle(cx.now) };
        if !owns {
            holding.values.existing().into_iter().for_each(|values| values.forget(&idle_values));
        }
        let idle = holding.idle(cx.now);
        if dropped {
            cx.node.journal.mark(self.id);
        }
        for (channel, position) in idle {
            // The stream shows that an idempotency key stands for something that was published. Without the
            // stream, a repeat would be appended again.
            let keyed = self.holding().is_some_and(|it| it.keys().any_of(&channel));
            let wanted = self.owner().is_some_and(|owned| owned.wants(&channel));
            if kept || keyed || wanted {
                let stream = self.holding_mut().and_then(|it| it.stream_mut(&channel));
                stream.into_iter().for_each(|mut stream| stream.touch(cx.now));
            } else if let Some(mut owned) = self.owned() {
                if owned.notes.may_log(cx.node) {
                    owned.make(Change::Forget { channel, position }, None, cx);
                }
            } else if let Some(holding) = self.holding_mut() {
                holding.forget(&channel, position);
            }
        }
        for (user, upto) in tombstones {
            if let Some(mut owned) = self.owned() {
                if owned.notes.may_log(cx.node) {
                    owned.make(Change::ForgetUser { user, upto }, None, cx);
                }
            } else if let Some(holding) = self.holding_mut() {
                holding.forget_user(&user, upto);
            }
        }
        if let Some(mut owned) = self.owned() {
            OwnedValues(&mut owned).forget(&idle_values, cx);
            owned.forget_gone_gateways(cx);
            owned.attendant().attend_all(cx);
            owned.attendant().end_sessions(cx);
        } else if empty {
            self.drop_holding(cx.node);
        }
    }
}

impl OwnedSlot<'_> {
    /// Forgets the operations of gateways that are gone, once their publications and idempotency keys have expired. Each
    /// restart of a node leaves such a gateway behind in every slot.
    fn forget_gone_gateways(&mut self, cx: &mut SlotContext<'_>) {
        let may_log = self.notes.may_log(cx.node) && !cx.node.outlook.has_older_nodes;
        let Some(holding) = self.holding().filter(|_| may_log) else { return };
        let remembered = holding.applied().all_last().map(|last| last.gateway);
        let mut gateways: Vec<_> = remembered.filter(|it| !cx.node.outlook.lives(*it)).collect();
        if gateways.is_empty() {
            return;
        }
        let ttls = holding.streams().map(|(_, stream)| stream.options().history_ttl_ms);
        let longest_ms =
            ttls.chain((!holding.keys().is_empty()).then_some(KEY_MS)).max().unwrap_or(0);
        gateways
            .retain(|it| cx.node.departures.absent_ms(*it, cx.now) >= GATEWAY_GONE_MS + longest_ms);
        if !gateways.is_empty() {
            self.make(Change::ForgetGateways { gateways }, None, cx);
        }
    }
}
