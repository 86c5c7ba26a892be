//! Key groups: keys that match one pattern are in one slot, as if they had a common hash tag. Queue libraries change
//! such keys together, and give them no tag.
use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::key::has_hash_tag;

/// The patterns that every cluster has: for the queues of Laravel and ThinkPHP, Horizon, BullMQ, Celery, RQ, and Django
/// Channels. They determine where stored keys are, so a change needs a migration.
pub const BUILT_IN_GROUPS: [&str; 6] =
    ["*queues:*", "*horizon:*", "bull:*", "unacked*", "rq:*", "asgi*"];

/// Identifies a group by a hash of its pattern, or by its database. A key carries it, so its slot doesn't depend on any node's settings.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct GroupId(NonZeroU16);

impl GroupId {
    /// The group of a whole database. Its number is even, and that of a pattern is odd.
    pub fn of_database(database: u8) -> Self {
        Self(NonZeroU16::MIN.saturating_add(2 * u16::from(database) + 1))
    }

    /// Whether it is the group of a whole database.
    pub fn is_database(self) -> bool {
        self.0.get().is_multiple_of(2)
    }

    /// The bytes that determine the group's slot.
    pub fn to_bytes(self) -> [u8; 2] {
        self.0.get().to_be_bytes()
    }
}

/// The patterns of a layout. The first one that matches a key determines its group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeyGroups(Vec<(String, GroupId)>);

impl KeyGroups {
    /// No key is in a group.
    pub const NONE: Self = Self(Vec::new());

    /// The patterns of the operator, followed by the built-in ones. `*` matches any bytes.
    pub fn new(patterns: &[String]) -> Self {
        let all = patterns.iter().map(String::as_str).chain(BUILT_IN_GROUPS);
        let id = |pattern: &str| GroupId(NonZeroU16::MIN | xxh3_64(pattern.as_bytes()) as u16);
        Self(all.map(|pattern| (pattern.to_owned(), id(pattern))).collect())
    }

    /// The operator's patterns, in order.
    pub fn configured(&self) -> impl Iterator<Item = &str> {
        let configured = &self.0[..self.0.len().saturating_sub(BUILT_IN_GROUPS.len())];
        configured.iter().map(|(pattern, _)| &**pattern)
    }

    /// The groups of all patterns.
    pub fn ids(&self) -> Vec<GroupId> {
        self.0.iter().map(|(_, id)| *id).collect()
    }

    /// The group of a name, unless it has a hash tag.
    pub(super) fn group_of(&self, name: &[u8]) -> Option<GroupId> {
        let found = self.0.iter().find(|(pattern, _)| matches(pattern.as_bytes(), name));
        found.filter(|_| !has_hash_tag(name)).map(|(_, id)| *id)
    }

    /// The patterns of a group. Several may have the same hash.
    pub fn patterns_of(&self, group: GroupId) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(_, id)| *id == group).map(|(pattern, _)| &**pattern)
    }
}

fn matches(pattern: &[u8], name: &[u8]) -> bool {
    let mut parts = pattern.split(|byte| *byte == b'*');
    let Some(rest) = name.strip_prefix(parts.next().unwrap_or_default()) else { return false };
    let Some(suffix) = parts.next_back() else { return rest.is_empty() };
    let found = rest.strip_suffix(suffix).and_then(|middle| {
        parts.filter(|part| !part.is_empty()).try_fold(middle, |rest, part| {
            let start = rest.windows(part.len()).position(|it| it[0] == part[0] && it == part)?;
            Some(&rest[start + part.len()..])
        })
    });
    found.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_matches_any_bytes() {
        for (pattern, name, expected) in [
            ("*queues:*", "shop_database_queues:default:notify", true),
            ("*queues:*", "queues:", true),
            ("*queues:*", "queue:restart", false),
            ("unacked*", "my_unacked", false),
            ("a*b*a", "aba", true),
            ("a*a", "a", false),
            ("cart", "carts", false),
        ] {
            assert_eq!(matches(pattern.as_bytes(), name.as_bytes()), expected, "{pattern} {name}");
        }
    }

    #[test]
    fn the_slots_of_groups_never_change_and_a_hash_tag_goes_first() {
        let groups = crate::value::Layout::default().all_sharded();
        let slot = |name: &str| groups.key(0, name.as_bytes()).expect("a key").slot(16_384).0;
        let names = ["queues:a", "x_queues:b", "horizon:1", "bull:a", "unacked", "rq:a", "asgi:a"];
        assert_eq!(names.map(slot), [16_328, 16_328, 2_819, 13_586, 14_144, 6_444, 4_355]);
        assert_eq!(slot("queues:{a}"), slot("a"));
    }
}
