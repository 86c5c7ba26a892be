//! Tracks the nodes that died or became unreachable without announcing a drain. Prometheus may not notice them: with
//! service discovery, a node that is gone also disappears from the targets.
use std::collections::BTreeSet;

use super::MemberStates;
use orbweb_membership::MemberState;
use orbweb_protocol::ids::NodeName;

/// Maximum number of remembered names. Nodes that get a new name at each start would otherwise grow the set forever.
const KNOWN_MAX: usize = 4_096;

/// The nodes that were `up` and then died or became unreachable without a drain.
#[derive(Debug, Default)]
pub(super) struct MissingNodes {
    /// Nodes that were `up` at some time.
    known: BTreeSet<NodeName>,
    /// The missing nodes, in the order in which they failed.
    names: Vec<NodeName>,
}

impl MissingNodes {
    /// Compares the members with those `before`. A node stays missing until it is `up` again, or until a previously
    /// unknown node replaces it.
    pub(super) fn observe(&mut self, before: &MemberStates, now: &MemberStates) {
        for (name, _) in before.iter().filter(|(_, (_, state))| *state == MemberState::Up) {
            // A restarting node isn't back yet, because it may be in a crash loop.
            let is_gone = now.get(name).is_none_or(|(_, state)| *state < MemberState::Up);
            if is_gone && !self.names.contains(name) {
                self.names.push(name.clone());
            }
        }
        if self.known.len() > KNOWN_MAX {
            self.known.retain(|name| now.contains_key(name));
        }
        for (name, _) in now.iter().filter(|(_, (_, state))| *state == MemberState::Up) {
            let is_new = self.known.insert(name.clone());
            let returned = self.names.iter().position(|missing| missing == name);
            if let Some(index) = returned.or((is_new && !self.names.is_empty()).then_some(0)) {
                self.names.remove(index);
            }
        }
    }

    /// Stops counting a node as missing. Returns whether it was.
    pub(super) fn forget(&mut self, name: &NodeName) -> bool {
        self.names.extract_if(.., |missing| missing == name).count() > 0
    }

    /// Returns the missing nodes, in the order in which they failed.
    pub(super) fn names(&self) -> &[NodeName] {
        &self.names
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_protocol::ids::Incarnation;

    /// Returns the missing nodes after a timeline. In each step, a letter is a node that is `up`. The suffix `+` marks
    /// a joining node, and `-` a leaving one.
    fn missing(timeline: &[&str]) -> String {
        let (mut missing, mut before) = (MissingNodes::default(), MemberStates::new());
        for step in timeline {
            let mut now = MemberStates::new();
            for (index, letter) in step.char_indices().filter(|(_, letter)| letter.is_alphabetic())
            {
                let state = match step.as_bytes().get(index + 1) {
                    Some(b'+') => MemberState::Joining,
                    Some(b'-') => MemberState::Leaving,
                    _ => MemberState::Up,
                };
                let name = letter.to_string().parse().expect("a name");
                now.insert(name, (Incarnation(1), state));
            }
            missing.observe(&before, &now);
            before = now;
        }
        missing.names().iter().map(NodeName::as_str).collect()
    }

    #[test]
    fn a_failed_node_is_missing_until_it_is_up_again() {
        assert_eq!(missing(&["abc", "ab"]), "c");
        assert_eq!(missing(&["abc", "ab", "abc+", "ab"]), "c", "it fails at each start");
        assert_eq!(missing(&["abc", "ab", "abc+", "abc"]), "");
        assert_eq!(missing(&["abc", "abc+"]), "c", "the restart was too quick to be noticed");
    }

    #[test]
    fn a_node_that_left_is_not_missing() {
        assert_eq!(missing(&["abc", "abc-", "ab", "ab-", "a"]), "");
    }

    #[test]
    fn only_a_new_node_replaces_a_missing_one() {
        assert_eq!(missing(&["abcd", "a", "abe"]), "d", "b is back, and e is new");
        assert_eq!(missing(&["abc", "ab", "ab-", "a", "ab+", "ab"]), "c", "b was only restarted");
        assert_eq!(missing(&["abc", "ab", "abd+", "abd"]), "");
    }
}
