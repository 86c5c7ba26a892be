//! A delivery to several shards, with a shared cache of its encoded frames. The first shard that needs a frame encodes
//! it. So a node encodes, compresses and diffs a publication once, however many threads serve its clients.
use std::iter::{RepeatN, repeat_n};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use orbweb_delivery::event::Delivery;
use orbweb_protocol::message::Message;

/// A delivery as one shard gets it.
#[derive(Clone, Debug)]
pub enum SharedDelivery {
    /// No other shard gets it, so it needs no frame cache and no allocation.
    OneShard(Delivery),
    /// Several shards share it and its frames.
    Shards(Arc<(Delivery, FrameCache)>),
}

impl SharedDelivery {
    /// The delivery for each of this many shards.
    pub fn for_shards(delivery: Delivery, shards: usize) -> RepeatN<Self> {
        let shared = match shards {
            0 | 1 => Self::OneShard(delivery),
            _ => Self::Shards(Arc::new((delivery, FrameCache::default()))),
        };
        repeat_n(shared, shards)
    }

    /// The frame cache; `None` if no other shard gets the delivery.
    pub fn frames(&self) -> Option<&FrameCache> {
        match self {
            Self::OneShard(_) => None,
            Self::Shards(shared) => Some(&shared.1),
        }
    }
}

impl Deref for SharedDelivery {
    type Target = Delivery;

    fn deref(&self) -> &Delivery {
        match self {
            Self::OneShard(delivery) => delivery,
            Self::Shards(shared) => &shared.0,
        }
    }
}

/// The encoded frames of one delivery, each at an index that the shards agree on.
#[derive(Debug, Default)]
pub struct FrameCache {
    /// The frame at index 0, which nearly all clients get.
    common: OnceLock<Bytes>,
    /// Allocated separately, because few deliveries need any of them.
    others: OnceLock<Box<[OnceLock<Bytes>; FrameCache::CAPACITY - 1]>>,
    delta_base: OnceLock<Arc<Message>>,
}

impl FrameCache {
    /// The number of indexes.
    pub const CAPACITY: usize = 30;

    /// Returns the frame at `index`. Only the first caller runs `encode`; concurrent callers wait for it.
    ///
    /// The other callers get a copy of the bytes, for two reasons. A shard must be able to see when its own clients
    /// have released a frame. And a reference count that many threads share would cause cache-line contention.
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

    /// Whether delta frames against this message can be shared. All shards that share them must have the same base
    /// message.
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
            let other = frames.get_or_encode(index, || unreachable!("the frame is cached"));
            assert_eq!((&first, &other[..]), (&other, &[index as u8; 9][..]));
            assert!(other.is_unique(), "no other shard references these bytes");
        }
    }

    #[test]
    fn deltas_are_shared_only_against_the_same_base_message() {
        let (frames, last) = (FrameCache::default(), Arc::new(Message::default()));
        assert!(frames.shares_delta_base(&last) && frames.shares_delta_base(&last.clone()));
        assert!(!frames.shares_delta_base(&Arc::new(Message::default())));
    }
}
