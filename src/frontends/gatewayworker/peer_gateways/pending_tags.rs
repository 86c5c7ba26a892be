//! The users and groups to which commands in flight will add a peer's clients. The peer will advertise them. Until
//! then, messages that follow such a command must reach that peer, too.
use std::collections::{HashMap, VecDeque};

use super::NameHash;

/// The name hashes of the bind and join commands that a peer hasn't processed yet.
#[derive(Debug, Default)]
pub(super) struct PendingNameHashes {
    /// The commands with their sequence numbers, in order.
    commands: VecDeque<(u64, NameHash)>,
    /// The number of such commands for each hash.
    hashes: HashMap<NameHash, usize>,
}

impl PendingNameHashes {
    /// Records a command. Its sequence number must be higher than all earlier ones.
    pub(super) fn add(&mut self, command: u64, hash: NameHash) {
        self.commands.push_back((command, hash));
        *self.hashes.entry(hash).or_default() += 1;
    }

    pub(super) fn contains(&self, hash: &NameHash) -> bool {
        self.hashes.contains_key(hash)
    }

    /// Removes the commands before this sequence number, whose effects the peer has advertised.
    pub(super) fn remove_before(&mut self, seq: u64) {
        while let Some((_, hash)) = self.commands.pop_front_if(|(command, _)| *command < seq) {
            if let Some(commands) = self.hashes.get_mut(&hash) {
                *commands -= 1;
                if *commands == 0 {
                    self.hashes.remove(&hash);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_hash_is_pending_until_its_last_command_is_processed() {
        let (mut pending_hashes, [a, b]) =
            (PendingNameHashes::default(), [b"a", b"b"].map(|name| NameHash::group(name)));
        for (command, hash) in [(3, a), (5, b), (6, a)] {
            pending_hashes.add(command, hash);
        }
        for (seq, remaining) in
            [(3, [true, true]), (4, [true, true]), (6, [true, false]), (7, [false, false])]
        {
            pending_hashes.remove_before(seq);
            assert_eq!(
                [a, b].map(|hash| pending_hashes.contains(&hash)),
                remaining,
                "before {seq}"
            );
        }
        assert!(pending_hashes.commands.is_empty());
    }
}
