//! The users and groups that a peer's clients will get from commands in flight. The peer will advertise them. Until
//! then, messages that follow such a command must reach that peer, too.
use std::collections::{HashMap, VecDeque};

use super::NameHash;

/// The tags of the bind and join commands that a peer hasn't processed yet.
#[derive(Debug, Default)]
pub(super) struct PendingTags {
    /// The commands with their sequence numbers, in order.
    commands: VecDeque<(u64, NameHash)>,
    /// The number of such commands for each tag.
    tags: HashMap<NameHash, usize>,
}

impl PendingTags {
    /// Records a command. Its sequence number must be higher than all earlier ones.
    pub(super) fn add(&mut self, command: u64, tag: NameHash) {
        self.commands.push_back((command, tag));
        *self.tags.entry(tag).or_default() += 1;
    }

    pub(super) fn contains(&self, tag: &NameHash) -> bool {
        self.tags.contains_key(tag)
    }

    /// Removes the commands before this sequence number, whose effects the peer has advertised.
    pub(super) fn remove_before(&mut self, seq: u64) {
        while let Some((_, tag)) = self.commands.pop_front_if(|(command, _)| *command < seq) {
            if let Some(commands) = self.tags.get_mut(&tag) {
                *commands -= 1;
                if *commands == 0 {
                    self.tags.remove(&tag);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_is_pending_until_its_last_command_is_processed() {
        let (mut pending_tags, [a, b]) =
            (PendingTags::default(), [b"a", b"b"].map(|name| NameHash::group(name)));
        for (command, tag) in [(3, a), (5, b), (6, a)] {
            pending_tags.add(command, tag);
        }
        for (seq, remaining) in
            [(3, [true, true]), (4, [true, true]), (6, [true, false]), (7, [false, false])]
        {
            pending_tags.remove_before(seq);
            assert_eq!([a, b].map(|tag| pending_tags.contains(&tag)), remaining, "before {seq}");
        }
        assert!(pending_tags.commands.is_empty());
    }
}
