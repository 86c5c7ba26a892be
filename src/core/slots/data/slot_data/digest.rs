//! The fingerprint that nodes compare to check that they store the same data for a slot. It is cached until the data
//! changes.
use xxhash_rust::xxh3::Xxh3;

use super::SlotData;
use super::detached::DetachedEntry;
use orbweb_protocol::ids::{Position, StreamEpoch};
use orbweb_protocol::message::OperationId;
use orbweb_protocol::user::Stamp;

impl SlotData {
    /// Returns the fingerprint. Equal content has the same fingerprint on every node.
    pub fn digest(&self) -> u64 {
        self.digest.get_or_init(|| self.digest_without_values()) ^ self.values.fingerprint()
    }

    fn digest_without_values(&self) -> u64 {
        let mut hash = Xxh3::new();
        for (channel, stream) in self.streams.iter() {
            hash.update(channel.as_str().as_bytes());
            stream.position().hash_into(&mut hash);
            stream.gaps().for_each(|gap_end| hash.update(&gap_end.to_le_bytes()));
            stream.fork_positions().for_each(|position| position.hash_into(&mut hash));
        }
        for OperationId { requester, number } in self.applied.last_operations() {
            hash.update(&requester.0.to_le_bytes());
            hash.update(&number.to_le_bytes());
        }
        for (channel, detached) in &self.detached {
            hash.update(channel.as_str().as_bytes());
            for DetachedEntry { entry, .. } in detached {
                hash.update(&entry.operation.requester.0.to_le_bytes());
                hash.update(&entry.operation.number.to_le_bytes());
            }
        }
        for (user, record) in self.users.iter() {
            hash.update(user.as_str().as_bytes());
            record.hash_into(&mut hash);
        }
        self.ranges.hash_into(&mut hash);
        for (channel, position) in self.removed.positions() {
            hash.update(channel.as_str().as_bytes());
            position.hash_into(&mut hash);
        }
        for Stamp { epoch, index } in self.events.stamps() {
            let epoch = StreamEpoch { epoch, index };
            Position { epoch, offset: 0 }.hash_into(&mut hash);
        }
        hash.digest()
    }

    pub(super) fn invalidate_digest(&mut self) {
        self.digest.take();
    }
}
