//! A delivery on its way to shards, with the frames that they share. The first shard that needs a frame makes it,
//! so a node encodes, packs and compares a publication once, however many threads serve its clients.
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::delivery::event::Delivery;
use crate::protocol::message::Message;

/// See the module. A clone is for another shard.
#[derive(Clone, Debug)]
pub struct SharedDelivery {
    delivery: Arc<Delivery>,
    frames: Option<Arc<FrameCache>>,
}

impl SharedDelivery {
    /// A delivery for so many shards. A single shard needs no room for shared frames.
    pub fn new(delivery: Arc<Delivery>, shards: usize) -> Self {
        Self { delivery, frames: (shards > 1).then(Arc::default) }
    }

    /// The shared frames; `None` if no other shard gets the delivery.
    pub fn frames(&self) -> Option<&FrameCache> {
        self.frames.as_deref()
    }
}

impl Deref for SharedDelivery {
    type Target = Delivery;

    fn deref(&self) -> &Delivery {
        &self.delivery
    }
}

/// Frames that several shards need of one delivery, each in a place that the shards agree on.
#[derive(Debug, Default)]
pub struct FrameCache {
    /// The frame in place 0, which nearly all clients get.
    common: OnceLock<Bytes>,
    /// Apart, because few deliveries need any of them.
    others: OnceLock<Box<[OnceLock<Bytes>; FrameCache::CAPACITY - 1]>>,
    delta_base: OnceLock<Arc<Message>>,
}

impl FrameCache {
    /// How many places there are.
    pub const CAPACITY: usize = 29;

    /// The frame in a place. Only the first shard that asks runs `encode`; one that asks meanwhile waits for it.
    ///
    /// The others get a copy. A shard must see when its own clients hold a frame no longer. And if many threads
    /// counted the holders of the same bytes, each would wait for the others' caches.
    pub fn get_or_encode(&self, index: usize, encode: impl FnOnce() -> Bytes) -> Bytes {
        let frame = match index.checked_sub(1) {
            None => &self.common,
            Some(other) => &self.others.get_or_init(Box::default)[other],
        };
        let mut encoded_here = false;
        let bytes = frame.get_or_init(|| {
            encoded_here = true;
            encode()
        });
        if encoded_here { bytes.clone() } else { Bytes::copy_from_slice(bytes) }
    }

    /// Whether frames with the changes since this message can be shared: all shards that share some must have had
    /// the same message before.
    pub fn shares_delta_base(&self, last: &Arc<Message>) -> bool {
        Arc::ptr_eq(self.delta_base.get_or_init(|| last.clone()), last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_encoded_once_and_each_shard_gets_its_own_copy() {
        let frames = FrameCache::default();
        for index in [0, 1, FrameCache::CAPACITY - 1] {
            let first = frames.get_or_encode(index, || vec![index as u8; 9].into());
            let other = frames.get_or_encode(index, || unreachable!("it is there"));
            assert_eq!((&first, &other[..]), (&other, &[index as u8; 9][..]));
            assert!(other.is_unique(), "nobody else's clients keep it");
        }
    }

    #[test]
    fn deltas_are_shared_only_against_the_same_base_message() {
        let (frames, last) = (FrameCache::default(), Arc::new(Message::default()));
        assert!(frames.shares_delta_base(&last) && frames.shares_delta_base(&last.clone()));
        assert!(!frames.shares_delta_base(&Arc::new(Message::default())));
    }
}
