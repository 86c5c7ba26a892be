//! Decides which entries of a backup are restored, with which TTL, and in which place.
use orbweb_protocol::backup::api::Write;
use orbweb_protocol::backup::{Content, Entry, element_fingerprint, fingerprint};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::collection::CollectionKind;
use orbweb_protocol::value::ValueKey;

/// The state of one pass over a backup. Times are Unix milliseconds; at time 0, no TTL has started to run.
pub(super) struct Plan {
    /// When the first attempt to restore this backup started.
    first_attempt_ms: u64,
    jobs: u64,
    /// The channel, offset and fingerprint of the last publication.
    last: Option<(Channel, u64, u64)>,
    /// The key and number of the last part of a list, and the fingerprint of its last element.
    last_list: Option<(ValueKey, u64, u64)>,
}

impl Plan {
    pub(super) fn new(first_attempt_ms: u64) -> Self {
        Self { first_attempt_ms, jobs: 0, last: None, last_list: None }
    }

    /// The write for the next entry, which was read from its cluster at `read_at_ms`; `None` if it has expired.
    pub(super) fn write(
        &mut self,
        mut entry: Entry,
        read_at_ms: u64,
        now_ms: u64,
    ) -> Option<Write> {
        // Each attempt must select the same publications, or their offsets would differ.
        let selected_at_ms = match entry {
            Entry::Publication { .. } => self.first_attempt_ms,
            _ => now_ms.max(self.first_attempt_ms),
        };
        if let Some(ttl_ms) = entry.ttl_ms_mut() {
            if *ttl_ms <= selected_at_ms.saturating_sub(read_at_ms) {
                return None;
            }
            *ttl_ms = ttl_ms.saturating_sub(now_ms.saturating_sub(read_at_ms)).max(1);
        }
        let (number, previous) = match &entry {
            Entry::Job { .. } => {
                self.jobs += 1;
                (self.jobs, 0)
            }
            Entry::Publication { channel, message, .. } => {
                let last = self.last.take().filter(|(last, ..)| last == channel);
                let (offset, previous) = last.map_or((1, 0), |(_, offset, it)| (offset + 1, it));
                self.last = Some((channel.clone(), offset, fingerprint(message)));
                (offset, previous)
            }
            Entry::Value {
                key, content: Content::Members(CollectionKind::List, elements), ..
            } => {
                let last = self.last_list.take().filter(|(last, ..)| last == key);
                let (part, previous) = last.map_or((1, 0), |(_, part, it)| (part + 1, it));
                self.last_list = elements.last().map(|(position, value)| {
                    (key.clone(), part, element_fingerprint(position, value))
                });
                (part, previous)
            }
            _ => (0, 0),
        };
        Some(Write { entry, number, previous })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use orbweb_protocol::backup::Content;
    use orbweb_protocol::value::{KeySpace, ValueKey};

    const READ_AT_MS: u64 = 1_000_000;

    /// The number and the TTL of each entry that is restored.
    fn planned(entries: &[Entry], first_attempt_ms: u64, now_ms: u64) -> Vec<(u64, Option<u64>)> {
        let mut plan = Plan::new(first_attempt_ms);
        let writes = entries.iter().filter_map(|it| plan.write(it.clone(), READ_AT_MS, now_ms));
        writes.map(|mut write| (write.number, write.entry.ttl_ms_mut().copied())).collect()
    }

    #[test]
    fn the_time_since_the_backup_counts_towards_ttls() {
        let values = [None, Some(500), Some(2_000)].map(|ttl_ms| Entry::Value {
            key: ValueKey::new(KeySpace::Variables, b"k").expect("a short name"),
            content: Content::String("v".into()),
            ttl_ms,
        });
        let at = |now_ms| planned(&values, now_ms, now_ms);
        assert_eq!(at(READ_AT_MS + 500), [(0, None), (0, Some(1_500))]);
        let unchanged = [(0, None), (0, Some(500)), (0, Some(2_000))];
        assert_eq!(at(0), unchanged, "paused");
        assert_eq!(at(READ_AT_MS - 700), unchanged, "a clock that is behind extends no TTL");
    }

    #[test]
    fn a_later_attempt_gives_each_publication_the_same_offset() {
        let publications =
            [("a", 100), ("a", 600), ("a", 2_000), ("b", 2_000)].map(|(name, ttl_ms)| {
                Entry::Publication {
                    channel: Channel::parse(name).expect("a short name"),
                    history_size: 10,
                    history_ttl_ms: 2_000,
                    message: Arc::default(),
                    ttl_ms,
                }
            });
        let after = |ms| planned(&publications, READ_AT_MS + 500, READ_AT_MS + ms);
        assert_eq!(after(500), [(1, Some(100)), (2, Some(1_500)), (1, Some(1_500))]);
        assert_eq!(after(900), [(1, Some(1)), (2, Some(1_100)), (1, Some(1_100))]);
    }
}
