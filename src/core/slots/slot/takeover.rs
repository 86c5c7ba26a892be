//! Initializes the subscribers of a slot that was just won, from the interest that requesters have reported. Nodes that
//! were missing may report theirs later.
use super::node_state::SlotContext;
use super::owned::OwnedSlot;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::ChannelInterest;
use orbweb_users::subscribers::Subscribers;

/// A requester, and the channels of a slot that it subscribes to.
pub(super) type RequesterInterest = (Incarnation, Vec<ChannelInterest>);

impl OwnedSlot<'_> {
    /// Completes the data of a claim with what the requesters have delivered.
    pub(super) fn apply_reports(
        &mut self,
        interest: &[RequesterInterest],
        cx: &mut SlotContext<'_>,
    ) {
        self.continue_missing_streams(interest, cx);
        for (_, channels) in interest {
            self.commit_delivered(channels, cx.node);
        }
    }

    /// Starts to own the slot. `interest`: what the requesters have reported.
    pub(crate) fn start_ownership(
        &mut self,
        interest: Vec<RequesterInterest>,
        unreported: &[Incarnation],
        cx: &mut SlotContext<'_>,
    ) {
        self.state.unreported_requesters = unreported.to_vec();
        for (requester, channels) in interest {
            self.catch_up(requester, &channels, cx);
            if !is_disabled(Rule::InterestInClaims) {
                for it in channels {
                    let subscribers = self.state.subscribers_for(self.id, requester, cx.node);
                    add_interest(subscribers, requester, it);
                }
            }
        }
        self.presence().sync_all(cx);
    }

    /// Adds the interest of a requester that responds after the slot was won.
    pub(crate) fn add_late_interest(
        &mut self,
        requester: Incarnation,
        channels: Vec<ChannelInterest>,
        cx: &mut SlotContext<'_>,
    ) {
        self.commit_delivered(&channels, cx.node);
        self.catch_up(requester, &channels, cx);
        let subscribers = self.state.subscribers_for(self.id, requester, cx.node);
        for it in channels {
            add_interest(subscribers, requester, it);
        }
        self.presence().sync_all(cx);
    }
}

/// Adds the interest from a requester's response to a claim. No joins are broadcast, because these clients were already
/// present. Each requester compares its own member lists with the result.
fn add_interest(subscribers: &mut Subscribers, requester: Incarnation, interest: ChannelInterest) {
    let ChannelInterest { channel, options, present, .. } = interest;
    subscribers.subscribe(requester, &channel, options.join_leave, None);
    for info in present {
        subscribers.subscribe(requester, &channel, options.join_leave, Some(info));
    }
}
