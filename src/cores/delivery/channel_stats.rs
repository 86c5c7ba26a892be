//! The largest and busiest channels of a node, for people who look at the cluster. A node counts and searches only
//! while somebody looks.
use std::collections::BTreeMap;

use crate::protocol::channel::Channel;
use crate::protocol::peer::{Operation, OperationBody, PeerFrame, Query};

/// Channels in each list: more than people read, so that sums over nodes miss none that belongs to the top.
pub const TOP_CHANNELS_MAX: usize = 100;
/// Channels that a tally tells apart. A channel with more than one in so many publications is always among them.
pub const COUNTED_CHANNELS_MAX: usize = 4_096;
/// Slots and channels that a survey looks at before other work has its turn: less than a millisecond.
pub(super) const STATS_BATCH_SIZE: usize = 2_000;

/// The largest channels.
#[derive(Clone, Debug, Default)]
pub struct ChannelStats {
    /// By subscribers at this node.
    pub by_subscribers: TopChannels,
    /// By bytes of their history, of the slots that this node owns; beside it the number of publications.
    pub by_history_bytes: TopChannels,
}

/// The greatest of many channels.
#[derive(Clone, Debug, Default)]
pub struct TopChannels(BTreeMap<(u64, Channel), u64>);

impl TopChannels {
    /// Notes a channel by its size, with another figure beside it.
    pub fn record(&mut self, size: u64, channel: &Channel, secondary: u64) {
        let smallest = self.0.first_key_value().map_or(0, |((size, _), _)| *size);
        if size == 0 || (self.0.len() >= TOP_CHANNELS_MAX && size <= smallest) {
            return;
        }
        self.0.insert((size, channel.clone()), secondary);
        if self.0.len() > TOP_CHANNELS_MAX {
            self.0.pop_first();
        }
    }

    /// The channels, the greatest first: size, name, and the figure beside it.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &Channel, u64)> {
        self.0.iter().rev().map(|((size, channel), secondary)| (*size, channel, *secondary))
    }
}

/// Counts publications by channel in bounded memory. When it is full, a further channel takes one from each count, so
/// the busy ones stay.
#[derive(Clone, Debug, Default)]
pub struct PublicationCounter(BTreeMap<Channel, u64>);

impl PublicationCounter {
    /// Counts a frame if it brings a publication to its owner.
    pub(super) fn record(&mut self, frame: &PeerFrame) {
        let channel = match frame {
            PeerFrame::Operation(Operation {
                channel,
                body: OperationBody::Publish { .. } | OperationBody::PublishTransient { .. },
                ..
            })
            | PeerFrame::Fanout { channel, forwarded: false, .. }
            | PeerFrame::Query { channel, query: Query::Fanout(_), .. } => channel,
            _ => return,
        };
        self.count(channel);
    }

    fn count(&mut self, channel: &Channel) {
        if let Some(count) = self.0.get_mut(channel) {
            *count += 1;
        } else if self.0.len() < COUNTED_CHANNELS_MAX {
            self.0.insert(channel.clone(), 1);
        } else {
            self.0.retain(|_, count| {
                *count -= 1;
                *count > 0
            });
        }
    }

    /// The busiest channels by their publications.
    pub fn top(&self) -> TopChannels {
        let mut top = TopChannels::default();
        self.0.iter().for_each(|(channel, count)| top.record(*count, channel, 0));
        top
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn channel(number: u64) -> Channel {
        Channel::parse(&format!("c{number}")).expect("a name")
    }

    #[test]
    fn only_the_largest_channels_are_kept_in_descending_order() {
        let mut top = TopChannels::default();
        for size in 0..1000 {
            // All sizes in an order that isn't theirs.
            let size = size * 7 % 1000;
            top.record(size, &channel(size), size + 1);
        }
        let sizes: Vec<u64> = top.iter().map(|(size, ..)| size).collect();
        assert_eq!(sizes, (900..1000).rev().collect::<Vec<_>>());
        assert!(
            top.iter()
                .all(|(size, name, secondary)| *name == channel(size) && secondary == size + 1)
        );
    }

    #[test]
    fn the_counter_is_bounded_and_keeps_the_busiest_channels() {
        let mut counter = PublicationCounter::default();
        for number in 0..40_000 {
            counter.count(&channel(number));
            if number % 10 == 0 {
                counter.count(&Channel::parse("busy").expect("a name"));
            }
        }
        assert!(counter.0.len() <= COUNTED_CHANNELS_MAX);
        let top = counter.top();
        let (count, name, _) = top.iter().next().expect("one");
        assert!(name.as_str() == "busy" && (3_900..=4_000).contains(&count), "{name} {count}");
    }
}
