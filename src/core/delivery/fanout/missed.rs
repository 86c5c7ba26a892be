//! An owner's record of the publications that it has dropped for one node: their number for the operator, and
//! their channels for that node's subscribers.
use std::collections::BTreeSet;

use orbweb_protocol::channel::Channel;
use orbweb_protocol::peer::{FanoutMessage, MISSED_CHANNELS_MAX, MissedChannels};

#[derive(Debug, Default)]
pub(super) struct Missed {
    /// The publications that the metric doesn't have yet.
    pub(super) uncounted: u64,
    /// `None` if the node has been notified of all.
    pub(super) channels: Option<MissedChannels>,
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
            FanoutMessage::Missed(MissedChannels::Any) => self.channels = Some(MissedChannels::Any),
            FanoutMessage::Publish { .. }
            | FanoutMessage::Accepted(_)
            | FanoutMessage::Confirmed(_)
            | FanoutMessage::Refused(..) => {}
        }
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
