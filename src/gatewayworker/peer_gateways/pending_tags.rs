//! The users and groups that a sibling's clients get by commands on their way. The sibling will tell of them. Until
//! then, messages behind such a command must reach it, too.
use std::collections::{HashMap, VecDeque};

use super::Tag;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct PendingTags {
    /// The commands by their numbers, in their order.
    commands: VecDeque<(u64, Tag)>,
    /// How many of them there are for each tag.
    tags: HashMap<Tag, usize>,
}

impl PendingTags {
    /// Notes a command. Its number is higher than those before it.
    pub(super) fn add(&mut self, command: u64, tag: Tag) {
        self.commands.push_back((command, tag));
        *self.tags.entry(tag).or_default() += 1;
    }

    pub(super) fn contains(&self, tag: &Tag) -> bool {
        self.tags.contains_key(tag)
    }

    /// The sibling has told of all commands before this number.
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
            (PendingTags::default(), [b"a", b"b"].map(|name| Tag::group(name)));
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
