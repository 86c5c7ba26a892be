//! Channel statistics for operators: a node's largest and busiest channels. A node collects them only while they are
//! being requested.
use std::collections::BTreeMap;

use orbweb_protocol::channel::Channel;
use orbweb_protocol::peer::{Operation, OperationBody, PeerFrame, Query};

/// The length of each top list. It is longer than what is displayed, so that sums over nodes miss no top channel.
pub const TOP_CHANNELS_MAX: usize = 100;
/// The maximum number of channels that a `PublicationCounter` tracks. A channel with more than one in this many publications is
/// always among them.
pub const COUNTED_CHANNELS_MAX: usize = 4_096;
/// How many slots and channels are scanned before yielding to other work: less than a millisecond's worth.
pub(super) const STATS_BATCH_SIZE: usize = 2_000;

/// The largest channels of one node, in lists of at most [`TOP_CHANNELS_MAX`].
#[derive(Clone, Debug, Default)]
pub struct ChannelStats {
    /// By the number of local subscribers.
    pub by_subscribers: TopChannels,
    /// By history size in bytes, for the slots that this node owns. The secondary value is the number of publications.
    pub by_history_bytes: TopChannels,
}

/// The top [`TOP_CHANNELS_MAX`] channels by size.
#[derive(Clone, Debug, Default)]
pub struct TopChannels(BTreeMap<(u64, Channel), u64>);

impl TopChannels {
    /// Records a channel with its size and a secondary value.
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

    /// Iterates over size, name and secondary value, largest first.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &Channel, u64)> {
        self.0.iter().rev().map(|((size, channel), secondary)| (*size, channel, *secondary))
    }
}

/// Counts publications per channel in bounded memory (the Misra-Gries algorithm). When the table is full, a new channel
/// decrements every count, so only the busy channels remain.
#[derive(Clone, Debug, Default)]
pub struct PublicationCounter(BTreeMap<Channel, u64>);

impl PublicationCounter {
    /// Counts a frame if it carries a publication to its owner.
    pub(super) fn record(&mut self, frame: &PeerFrame) {
        let channel = match frame {
            PeerFrame::Operation(Operation {
                channel,
                body: OperationBody::Publish { .. } | OperationBody::PublishTransient { .. },
                ..
            })
            | PeerFrame::Query { channel, query: Query::Fanout(_), .. } => channel,
            _ => return,
        };
        self.count(channel);
    }

    pub(super) fn count(&mut self, channel: &Channel) {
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

    /// The channels with the most publications.
    pub fn top(&self) -> TopChannels {
        let mut top = TopChannels::default();
        for (channel, count) in &self.0 {
            top.record(*count, channel, 0);
        }
        top
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn channel(number: u64) -> Channel {
        Channel::parse(&format!("c{number}")).expect("a valid name")
    }

    #[test]
    fn only_the_largest_channels_are_kept_in_descending_order() {
        let mut top = TopChannels::default();
        for size in 0..1000 {
            // All sizes, shuffled.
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
                counter.count(&Channel::parse("busy").expect("a valid name"));
            }
        }
        assert!(counter.0.len() <= COUNTED_CHANNELS_MAX);
        let top = counter.top();
        let (count, name, _) = top.iter().next().expect("at least one channel");
        assert!(name.as_str() == "busy" && (3_900..=4_000).contains(&count), "{name} {count}");
    }
}
