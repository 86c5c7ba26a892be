//! A slot that was just won. The owner begins with what this node holds and with the interest that gateways have told,
//! and appends loose publications anew. Nodes that were missing may still tell their interest later.
use super::audience::Audience;
use super::host::SlotContext;
use super::log::Log;
use super::owned::OwnedSlot;
use super::requests::PublicationOrigin;
use super::state::GatewayInterest;
use crate::mutant::{Rule, without};
use crate::protocol::ids::Incarnation;
use crate::protocol::peer::ChannelInterest;

impl OwnedSlot<'_> {
    /// Begins to own the slot. `interest`: what gateways have told that they want.
    pub(crate) fn begin(&mut self, interest: Vec<GatewayInterest>, cx: &mut SlotContext<'_>) {
        if let Some(holding) = self.holding_mut() {
            interest.iter().for_each(|(_, channels)| holding.commit_seen(channels));
        }
        if self.holding().is_some_and(|holding| !holding.is_empty()) {
            self.open_log(false, cx.now, cx.node);
            self.log_uncommitted(cx);
            self.adopt_loose(cx);
            self.log_mut().into_iter().for_each(Log::take_over);
            self.look_for_events(cx.node);
        }
        let mut audience = Audience::default();
        for (gateway, channels) in interest {
            self.bring_up_to_date(gateway, &channels, cx);
            if !without(Rule::InterestInClaims) {
                channels.into_iter().for_each(|it| adopt(&mut audience, gateway, it));
            }
        }
        if audience != Audience::default() {
            *self.notes.audience_mut(self.id, cx.node) = audience;
        }
        self.attendant().attend_all(cx);
    }

    /// Takes the interest of a gateway that answers only now that the slot is won.
    pub(crate) fn adopt_interest(
        &mut self,
        gateway: Incarnation,
        channels: Vec<ChannelInterest>,
        cx: &mut SlotContext<'_>,
    ) {
        self.holding_mut().into_iter().for_each(|holding| holding.commit_seen(&channels));
        self.bring_up_to_date(gateway, &channels, cx);
        let audience = self.notes.audience_mut(self.id, cx.node);
        channels.into_iter().for_each(|it| adopt(audience, gateway, it));
        self.attendant().attend_all(cx);
    }

    /// Appends loose publications anew. Each keeps its idempotency key, which followers wouldn't know
    /// otherwise.
    pub(super) fn adopt_loose(&mut self, cx: &mut SlotContext<'_>) {
        let holding = self.holding_mut().filter(|holding| holding.loose() > 0);
        let Some(loose) = holding.map(|holding| holding.take_loose(cx.now)) else { return };
        cx.node.journal.mark(self.id);
        for (channel, options, entry) in loose {
            if entry.expires > cx.now {
                cx.node.counts.adopted += 1;
                let message = entry.publication.message;
                let key = self
                    .holding()
                    .and_then(|holding| holding.keys().find(entry.operation).cloned());
                let origin = PublicationOrigin { operation: entry.operation, key, is_new: false };
                self.append(&channel, options, origin, message, cx);
            }
        }
    }
}

/// Adds to an audience what a gateway has told in its answer to a claim. Nobody is told that these clients
/// came, because they were there before.
fn adopt(audience: &mut Audience, gateway: Incarnation, interest: ChannelInterest) {
    let ChannelInterest { channel, options, present, .. } = interest;
    audience.subscribe(gateway, &channel, options.join_leave, None);
    for info in present {
        audience.subscribe(gateway, &channel, options.join_leave, Some(info));
    }
}
