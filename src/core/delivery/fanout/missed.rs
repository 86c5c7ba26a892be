//! An owner's record of the publications that it has dropped for one node: their number for the operator, and
//! their channels for that node's subscribers.
use std::collections::BTreeSet;

use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::peer::{FanoutMessage, MISSED_CHANNELS_MAX, MissedChannels};
use orbweb_protocol::time::Millis;
use orbweb_slots::owner::Ownership;

#[derive(Debug, Default)]
pub(super) struct Missed {
    /// The publications that the metric doesn't have yet.
    pub(super) uncounted: u64,
    /// `None` if the node has been notified of all.
    channels: Option<MissedChannels>,
    /// From this time on, the node was presumed dead. In the slots that this owner has won since, it has relayed nothing
    /// to that node, and so recorded nothing.
    presumed_dead_at: Option<Millis>,
}

impl Missed {
    /// Records that a message is dropped.
    pub(super) fn record(&mut self, message: &FanoutMessage) {
        match message {
            FanoutMessage::Deliver { publication, .. } => {
                self.uncounted += 1;
                self.add(&publication.channel);
            }
            // The node was lost again before it got the report of an earlier loss.
            FanoutMessage::Missed(MissedChannels::Listed(channels)) => {
                for channel in channels {
                    self.add(channel);
                }
            }
            FanoutMessage::Missed(MissedChannels::Any | MissedChannels::InSlots(_)) => {
                self.channels = Some(MissedChannels::Any);
            }
            FanoutMessage::Publish { .. }
            | FanoutMessage::Accepted(_)
            | FanoutMessage::Confirmed(_)
            | FanoutMessage::Refused(..) => {}
        }
    }

    /// Records the time from which the node is presumed dead.
    pub(super) fn presume_dead(&mut self, at: Millis) {
        self.presumed_dead_at.get_or_insert(at);
    }

    /// Returns the reports for the node, which has returned.
    pub(super) fn take_reports(
        &mut self,
        ownership: &Ownership,
    ) -> impl Iterator<Item = MissedChannels> + use<> {
        let slots = self.presumed_dead_at.take().map(|at| ownership.slots_won_since(at));
        let slots = slots.filter(|slots| !slots.is_empty() && !is_disabled(Rule::ReportLateSlots));
        self.channels.take().into_iter().chain(slots.map(MissedChannels::InSlots))
    }

    fn add(&mut self, channel: &Channel) {
        let channels = self.channels.get_or_insert(MissedChannels::Listed(BTreeSet::new()));
        if let MissedChannels::Listed(listed) = channels
            && listed.insert(channel.clone())
            && listed.len() > MISSED_CHANNELS_MAX
        {
            *channels = MissedChannels::Any;
        }
    }
}
