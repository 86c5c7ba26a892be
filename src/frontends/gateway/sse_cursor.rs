//! Encodes the stream positions of an `EventSource` as the id of a server-sent event. A browser stores the last id and
//! sends it as `Last-Event-ID` when it reconnects. So it recovers missed publications on any node, although it always
//! repeats its original request.
//!
//! Publications are framed once for all clients, so the id follows them in a separate event that looks like a ping. If
//! the connection breaks between the two, the client receives the publication twice; it never misses one.
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Epoch, Incarnation, Position, StreamEpoch};
use orbweb_runtime::memory::{MemoryBudget, MemoryTracker};

/// Maximum channels in an id. No client has more.
const CHANNELS_MAX: usize = 4096;
/// With more channels, an id is longer than most messages, so it is sent at most once per tick.
const SHORT_ID_CHANNELS_MAX: usize = 32;
/// Length of a channel hash. With a thousand channels, the probability of a collision is about one in a billion.
const HASH_BYTES: usize = 6;
/// The reconnect delay after a broken stream, picked at random from this range. By default, browsers wait a fixed few
/// seconds, so all clients of a stopped node would reconnect at the same moment.
const RETRY_AFTER_MS: std::ops::RangeInclusive<u16> = 1_000..=4_000;
/// Memory used by one position, in bytes.
pub(super) const POSITION_BYTES: usize = 96;

/// The positions of one `EventSource` in its channels.
#[derive(Debug)]
pub(super) struct SseCursor {
    /// Keyed by the hash of the channel name.
    positions: BTreeMap<u64, Position>,
    /// Whether the client connected with an id.
    is_reconnect: bool,
    /// Whether positions have changed since the last id was sent.
    dirty: bool,
    /// The tick at which the last id was sent; `None` before the first.
    sent_at: Option<u64>,
    /// Accounts for the memory of the positions that the client sent. Its subscriptions account for the others.
    _initial_memory: MemoryTracker,
}

impl SseCursor {
    /// Creates the cursor from the id that the client sent, if any. An id that no node generated is ignored.
    pub(super) fn new(id: Option<&[u8]>, memory: &MemoryBudget) -> Self {
        let positions = id.and_then(decode);
        let is_reconnect = positions.is_some();
        let positions = positions.unwrap_or_default();
        let _initial_memory = memory.charge_clients(positions.len() * POSITION_BYTES);
        Self { positions, is_reconnect, dirty: false, sent_at: None, _initial_memory }
    }

    pub(super) fn is_reconnect(&self) -> bool {
        self.is_reconnect
    }

    /// The client's position in a channel.
    pub(super) fn position(&self, channel: &Channel) -> Option<Position> {
        self.positions.get(&hash(channel)).copied()
    }

    /// Records the start position of a recoverable subscription.
    pub(super) fn insert(&mut self, channel: &Channel, position: Position) {
        self.positions.insert(hash(channel), position);
        self.dirty = true;
    }

    /// Records the position that the client reaches with the frames that are sent next.
    pub(super) fn advance(&mut self, channel: &Channel, position: Position) {
        if let Some(stored) = self.positions.get_mut(&hash(channel)) {
            (*stored, self.dirty) = (position, true);
        }
    }

    /// Removes the position of a channel.
    pub(super) fn remove(&mut self, channel: &Channel) {
        self.dirty |= self.positions.remove(&hash(channel)).is_some();
    }

    /// Whether the client still needs an updated id.
    pub(super) fn is_dirty(&self) -> bool {
        self.dirty
    }

    /// Returns the event with the current id; `None` if nothing has changed, or if the id must wait for the next tick.
    pub(super) fn take_event(&mut self, now: u64) -> Option<Bytes> {
        if !self.dirty
            || (self.positions.len() > SHORT_ID_CHANNELS_MAX && self.sent_at == Some(now))
        {
            return None;
        }
        let retry = match self.sent_at {
            Some(_) => String::new(),
            None => format!("retry: {}\n", rand::random_range(RETRY_AFTER_MS)),
        };
        (self.dirty, self.sent_at) = (false, Some(now));
        Some(format!("{retry}id: {}\ndata: {{}}\n\n", encode(&self.positions)).into())
    }
}

fn hash(channel: &Channel) -> u64 {
    xxh3_64(channel.as_str().as_bytes()) >> (64 - 8 * HASH_BYTES)
}

/// Encodes positions as an id. The owner in each epoch is stored as an index into one list, because a few nodes own all
/// streams.
fn encode(positions: &BTreeMap<u64, Position>) -> String {
    let mut owners: Vec<Incarnation> = positions.values().map(|it| it.epoch.epoch.owner).collect();
    owners.sort_unstable();
    owners.dedup();
    let mut bytes = Vec::with_capacity(16 * (owners.len() + positions.len()) + 2);
    put_varint(&mut bytes, owners.len() as u64);
    for owner in &owners {
        bytes.extend({ owner.0 }.to_be_bytes());
    }
    for (hash, Position { epoch: StreamEpoch { epoch, index }, offset }) in positions {
        bytes.extend(&hash.to_be_bytes()[8 - HASH_BYTES..]);
        let owner = owners.binary_search(&epoch.owner).unwrap_or_default();
        for number in [owner as u64, epoch.term, *index, *offset] {
            put_varint(&mut bytes, number);
        }
    }
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Decodes the output of [`encode`].
fn decode(id: &[u8]) -> Option<BTreeMap<u64, Position>> {
    let bytes = URL_SAFE_NO_PAD.decode(id).ok()?;
    let mut rest = &bytes[..];
    let count =
        usize::try_from(take_varint(&mut rest)?).ok().filter(|count| *count <= CHANNELS_MAX)?;
    let owners = (0..count).map(|_| {
        let (owner, tail) = rest.split_first_chunk()?;
        rest = tail;
        Some(Incarnation(u128::from_be_bytes(*owner)))
    });
    let owners: Vec<_> = owners.collect::<Option<_>>()?;
    let mut positions = BTreeMap::new();
    while !rest.is_empty() && positions.len() < CHANNELS_MAX {
        let (name, tail) = rest.split_first_chunk::<HASH_BYTES>()?;
        rest = tail;
        let hash = name.iter().fold(0, |hash, byte| hash << 8 | u64::from(*byte));
        let owner = *owners.get(usize::try_from(take_varint(&mut rest)?).ok()?)?;
        let epoch = Epoch { term: take_varint(&mut rest)?, owner };
        let epoch = StreamEpoch { epoch, index: take_varint(&mut rest)? };
        positions.insert(hash, Position { epoch, offset: take_varint(&mut rest)? });
    }
    Some(positions)
}

/// Appends a varint (LEB128).
fn put_varint(bytes: &mut Vec<u8>, mut number: u64) {
    while number > 0x7f {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

/// Consumes a varint that [`put_varint`] wrote.
fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (first, tail) = rest.split_first()?;
        *rest = tail;
        number |= u64::from(first & 0x7f) << shift;
        if *first <= 0x7f {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_runtime::memory::MemoryCategory;

    fn position(owner: u128, offset: u64) -> Position {
        let epoch = Epoch { term: 300, owner: Incarnation(owner) };
        Position { epoch: StreamEpoch { epoch, index: 70_000 }, offset }
    }

    fn channel(n: usize) -> Channel {
        Channel::parse(&format!("news:{n}")).expect("a channel")
    }

    fn id(sse_cursor: &mut SseCursor, now: u64) -> Option<String> {
        let event = String::from_utf8(sse_cursor.take_event(now)?.into()).expect("UTF-8");
        let (_, id) = event.split_once("id: ").expect("an id");
        Some(id.strip_suffix("\ndata: {}\n\n").expect("an empty payload").to_owned())
    }

    #[test]
    fn an_id_restores_every_position() {
        let memory = MemoryBudget::default();
        let mut sse_cursor = SseCursor::new(None, &memory);
        assert!(!sse_cursor.is_reconnect() && sse_cursor.take_event(0).is_none());
        for n in 0..100 {
            sse_cursor.insert(&channel(n), position(n as u128 % 3, n as u64));
        }
        sse_cursor.advance(&channel(7), position(1 << 100, u64::MAX));
        sse_cursor.advance(&channel(100), position(1, 1));
        let id = id(&mut sse_cursor, 1).expect("positions have changed");
        assert!(id.len() < 2_100, "{} bytes for 100 channels", id.len());
        let resumed = SseCursor::new(Some(id.as_bytes()), &memory);
        assert!(resumed.is_reconnect());
        assert_eq!(resumed.position(&channel(7)), Some(position(1 << 100, u64::MAX)));
        assert_eq!(resumed.position(&channel(99)), Some(position(0, 99)));
        assert_eq!(resumed.position(&channel(100)), None, "the subscription isn't recoverable");
        assert_eq!(memory.used_by(MemoryCategory::Clients), 100 * POSITION_BYTES as u64);
    }

    #[test]
    fn long_ids_are_sent_at_most_once_per_tick() {
        let mut sse_cursor = SseCursor::new(None, &MemoryBudget::default());
        sse_cursor.insert(&channel(0), position(1, 1));
        assert!(id(&mut sse_cursor, 1).is_some() && id(&mut sse_cursor, 1).is_none());
        for n in 1..=SHORT_ID_CHANNELS_MAX {
            sse_cursor.insert(&channel(n), position(1, 1));
        }
        assert!(id(&mut sse_cursor, 1).is_none() && sse_cursor.is_dirty());
        assert!(id(&mut sse_cursor, 2).is_some() && !sse_cursor.is_dirty());
    }

    #[test]
    fn invalid_ids_are_ignored() {
        for id in ["", "7", "urn:uuid:1", "////", "AQ", "_____w", "AAECAwQFBgc"] {
            let sse_cursor = SseCursor::new(Some(id.as_bytes()), &MemoryBudget::default());
            assert!(sse_cursor.positions.is_empty(), "{id}");
        }
    }
}
