//! Decides which entries of a backup are restored, with which TTL, and in which place.
use super::batches::StoredEntry;
use orbweb_protocol::backup::api::Write;
use orbweb_protocol::backup::{Content, Entry, element_fingerprint, fingerprint};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::collection::{CollectionKind, Pair, position_in_parts};
use orbweb_protocol::value::ValueKey;

/// The state of one pass over a backup. Times are Unix milliseconds; at time 0, no TTL has started to run.
pub(super) struct Plan {
    /// The `id` of the backup.
    backup: u128,
    /// When the first attempt to restore this backup started.
    first_attempt_ms: u64,
    jobs: u64,
    /// The channel, offset and fingerprint of the last publication.
    last: Option<(Channel, u64, u64)>,
    /// The list that the next entry continues.
    long_list: Option<LongList>,
}

/// A list of several parts.
struct LongList {
    key: ValueKey,
    parts: u64,
    elements: u64,
    first_part_len: u64,
    /// The fingerprint of the last element so far.
    last: u64,
}

impl Plan {
    pub(super) fn new(backup: u128, first_attempt_ms: u64) -> Self {
        Self { backup, first_attempt_ms, jobs: 0, last: None, long_list: None }
    }

    /// The write for the next entry; `None` if it has expired.
    pub(super) fn write(
        &mut self,
        StoredEntry { mut entry, read_at_ms, is_continued }: StoredEntry,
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
        let (number, previous) = match &mut entry {
            Entry::Job { .. } => {
                self.jobs += 1;
                (self.jobs, 0)
            }
            Entry::Publication { channel, message, .. } => {
                let last = self.last.take().filter(|(last, ..)| *last == *channel);
                let (offset, previous) = last.map_or((1, 0), |(_, offset, it)| (offset + 1, it));
                self.last = Some((channel.clone(), offset, fingerprint(message)));
                (offset, previous)
            }
            Entry::Value {
                key, content: Content::Members(CollectionKind::List, elements), ..
            } => self.place_list_part(key, elements, is_continued),
            _ => (0, 0),
        };
        Some(Write { entry, number, previous })
    }

    /// Returns the number of the part, and the fingerprint of the element before it. The elements of a long list get new
    /// positions, so that clients can use the list while it is restored.
    fn place_list_part(
        &mut self,
        key: &ValueKey,
        elements: &mut [Pair],
        is_continued: bool,
    ) -> (u64, u64) {
        let first_part_len = elements.len() as u64;
        let mut list = match self.long_list.take().filter(|list| list.key == *key) {
            Some(list) => list,
            None if !is_continued => return (0, 0),
            None => LongList { key: key.clone(), parts: 0, elements: 0, first_part_len, last: 0 },
        };
        for (position, _) in elements.iter_mut() {
            *position = position_in_parts(list.elements, list.first_part_len, self.backup as u32);
            list.elements += 1;
        }
        let last = elements.last().map(|(position, value)| element_fingerprint(position, value));
        let place = (list.parts + 1, list.last);
        (list.parts, list.last) = (list.parts + 1, last.unwrap_or(list.last));
        self.long_list = Some(list);
        place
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
        let mut plan = Plan::new(7, first_attempt_ms);
        let stored = |entry| StoredEntry { entry, read_at_ms: READ_AT_MS, is_continued: false };
        let writes = entries.iter().filter_map(|it| plan.write(stored(it.clone()), now_ms));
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
