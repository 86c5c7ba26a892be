//! The place of an `EventSource` in its channels, as the id of an event. A browser keeps the last id, and sends it when it
//! connects again. So it gets what it missed at any node, though it always repeats its first request.
//!
//! Publications are framed once for all clients, so the id comes behind them, in an event of its own that looks like a
//! ping. If a connection breaks between the two, the client gets the publication again; it never misses one.
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::memory::{Memory, Meter};
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Epoch, Incarnation, Position, StreamEpoch};

/// Channels in an id. No client has more.
const CHANNELS_MAX: usize = 4096;
/// With more channels, an id is longer than most messages, and the client gets it once a tick at most.
const CHANNELS_FEW: usize = 32;
/// Bytes of a channel's hash. With a thousand channels, two are the same once in a billion times.
const HASH_BYTES: usize = 6;
/// Milliseconds after which a client comes back whose stream has broken. Browsers wait for some seconds unless they are
/// told, and all clients of a node that ends would come back at the same moment.
const BACK_AFTER_MS: std::ops::RangeInclusive<u16> = 1_000..=4_000;
/// Bytes of memory for one place.
pub(super) const PLACE_BYTES: usize = 96;

/// See the module.
#[derive(Debug)]
pub(super) struct Bookmark {
    /// By the hash of the channel's name.
    places: BTreeMap<u64, Position>,
    /// Whether the client came with an id.
    is_back: bool,
    /// Whether the client doesn't know all places.
    changed: bool,
    /// The tick at which it was last told; `None` = not yet.
    told: Option<u64>,
    /// Counts the places with which the client came. Its subscriptions count for the others.
    _came_with: Meter,
}

impl Bookmark {
    /// The bookmark of a client that sent this id, if any. One that no node made counts as none.
    pub(super) fn new(id: Option<&[u8]>, memory: &Memory) -> Self {
        let places = id.and_then(read);
        let is_back = places.is_some();
        let places = places.unwrap_or_default();
        let _came_with = memory.taken(places.len() * PLACE_BYTES);
        Self { places, is_back, changed: false, told: None, _came_with }
    }

    pub(super) fn is_back(&self) -> bool {
        self.is_back
    }

    /// The position that the client has in a channel.
    pub(super) fn place(&self, channel: &Channel) -> Option<Position> {
        self.places.get(&hash(channel)).copied()
    }

    /// Notes where a subscription begins that the client can continue.
    pub(super) fn begin(&mut self, channel: &Channel, position: Position) {
        self.places.insert(hash(channel), position);
        self.changed = true;
    }

    /// Notes how far the client comes with what it is sent next.
    pub(super) fn reach(&mut self, channel: &Channel, position: Position) {
        if let Some(place) = self.places.get_mut(&hash(channel)) {
            (*place, self.changed) = (position, true);
        }
    }

    /// Forgets a channel.
    pub(super) fn end(&mut self, channel: &Channel) {
        self.changed |= self.places.remove(&hash(channel)).is_some();
    }

    /// Whether the client must still be told where it is.
    pub(super) fn is_untold(&self) -> bool {
        self.changed
    }

    /// The event that tells it; `None` if there is nothing new, or if that has time until the next tick.
    pub(super) fn event(&mut self, now: u64) -> Option<Bytes> {
        if !self.changed || (self.places.len() > CHANNELS_FEW && self.told == Some(now)) {
            return None;
        }
        let retry = match self.told {
            Some(_) => String::new(),
            None => format!("retry: {}\n", rand::random_range(BACK_AFTER_MS)),
        };
        (self.changed, self.told) = (false, Some(now));
        Some(format!("{retry}id: {}\ndata: {{}}\n\n", written(&self.places)).into())
    }
}

fn hash(channel: &Channel) -> u64 {
    xxh3_64(channel.as_str().as_bytes()) >> (64 - 8 * HASH_BYTES)
}

/// Places as text. Nodes that own streams are named once, because a few own them all.
fn written(places: &BTreeMap<u64, Position>) -> String {
    let mut owners: Vec<Incarnation> = places.values().map(|it| it.epoch.epoch.owner).collect();
    owners.sort_unstable();
    owners.dedup();
    let mut bytes = Vec::with_capacity(16 * (owners.len() + places.len()) + 2);
    put(&mut bytes, owners.len() as u64);
    owners.iter().for_each(|owner| bytes.extend({ owner.0 }.to_be_bytes()));
    for (hash, Position { epoch: StreamEpoch { epoch, index }, offset }) in places {
        bytes.extend(&hash.to_be_bytes()[8 - HASH_BYTES..]);
        let owner = owners.binary_search(&epoch.owner).unwrap_or_default();
        for number in [owner as u64, epoch.term, *index, *offset] {
            put(&mut bytes, number);
        }
    }
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Reads what [`written`] made.
fn read(id: &[u8]) -> Option<BTreeMap<u64, Position>> {
    let bytes = URL_SAFE_NO_PAD.decode(id).ok()?;
    let mut rest = &bytes[..];
    let count = usize::try_from(take(&mut rest)?).ok().filter(|count| *count <= CHANNELS_MAX)?;
    let owners = (0..count).map(|_| {
        let (owner, behind) = rest.split_first_chunk()?;
        rest = behind;
        Some(Incarnation(u128::from_be_bytes(*owner)))
    });
    let owners: Vec<_> = owners.collect::<Option<_>>()?;
    let mut places = BTreeMap::new();
    while !rest.is_empty() && places.len() < CHANNELS_MAX {
        let (name, behind) = rest.split_first_chunk::<HASH_BYTES>()?;
        rest = behind;
        let hash = name.iter().fold(0, |hash, byte| hash << 8 | u64::from(*byte));
        let owner = *owners.get(usize::try_from(take(&mut rest)?).ok()?)?;
        let epoch = Epoch { term: take(&mut rest)?, owner };
        let epoch = StreamEpoch { epoch, index: take(&mut rest)? };
        places.insert(hash, Position { epoch, offset: take(&mut rest)? });
    }
    Some(places)
}

/// Writes a number in as few bytes as it needs, seven bits in each.
fn put(bytes: &mut Vec<u8>, mut number: u64) {
    while number > 0x7f {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

/// Takes a number that [`put`] wrote.
fn take(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (first, behind) = rest.split_first()?;
        *rest = behind;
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
    use crate::memory::MemoryPart;

    fn position(owner: u128, offset: u64) -> Position {
        let epoch = Epoch { term: 300, owner: Incarnation(owner) };
        Position { epoch: StreamEpoch { epoch, index: 70_000 }, offset }
    }

    fn channel(n: usize) -> Channel {
        Channel::parse(&format!("news:{n}")).expect("a channel")
    }

    fn id(bookmark: &mut Bookmark, now: u64) -> Option<String> {
        let event = String::from_utf8(bookmark.event(now)?.into()).expect("text");
        let (_, id) = event.split_once("id: ").expect("an id");
        Some(id.strip_suffix("\ndata: {}\n\n").expect("no news").to_owned())
    }

    #[test]
    fn an_id_leads_back_to_every_place() {
        let memory = Memory::default();
        let mut bookmark = Bookmark::new(None, &memory);
        assert!(!bookmark.is_back() && bookmark.event(0).is_none());
        for n in 0..100 {
            bookmark.begin(&channel(n), position(n as u128 % 3, n as u64));
        }
        bookmark.reach(&channel(7), position(1 << 100, u64::MAX));
        bookmark.reach(&channel(100), position(1, 1));
        let id = id(&mut bookmark, 1).expect("it is new");
        assert!(id.len() < 2_100, "{} bytes for 100 channels", id.len());
        let back = Bookmark::new(Some(id.as_bytes()), &memory);
        assert!(back.is_back());
        assert_eq!(back.place(&channel(7)), Some(position(1 << 100, u64::MAX)));
        assert_eq!(back.place(&channel(99)), Some(position(0, 99)));
        assert_eq!(back.place(&channel(100)), None, "it can't be continued");
        assert_eq!(memory.used_by(MemoryPart::Clients), 100 * PLACE_BYTES as u64);
    }

    #[test]
    fn long_ids_come_once_a_tick() {
        let mut bookmark = Bookmark::new(None, &Memory::default());
        bookmark.begin(&channel(0), position(1, 1));
        assert!(id(&mut bookmark, 1).is_some() && id(&mut bookmark, 1).is_none());
        (1..=CHANNELS_FEW).for_each(|n| bookmark.begin(&channel(n), position(1, 1)));
        assert!(id(&mut bookmark, 1).is_none() && bookmark.is_untold());
        assert!(id(&mut bookmark, 2).is_some() && !bookmark.is_untold());
    }

    #[test]
    fn ids_of_others_count_as_none() {
        for id in ["", "7", "urn:uuid:1", "////", "AQ", "_____w", "AAECAwQFBgc"] {
            let bookmark = Bookmark::new(Some(id.as_bytes()), &Memory::default());
            assert!(bookmark.places.is_empty(), "{id}");
        }
    }
}
