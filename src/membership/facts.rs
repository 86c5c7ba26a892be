//! The facts that a member gossips of itself: rarely changed, and under 1 KiB beside the lists of nodes.
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::SocketAddrV4;
use std::str::FromStr;

use thiserror::Error;
use tokio::sync::watch;

use crate::memory::Headroom;
use crate::ownership::quorum::{NAMES_MAX, Names};
use crate::ownership::view::{Awaited, Links, NameHash};
use crate::protocol::ids::Incarnation;

/// Longest client URL in bytes: it travels to every node.
pub const URL_BYTES_MAX: usize = 256;
/// Longest `HOST:PORT` in bytes: the longest name of DNS, and a port.
const ADDRESS_BYTES_MAX: usize = 260;
/// Greatest weight. A node then has 64 × 256 entries on the ring; a larger ring would take long to compute.
pub const WEIGHT_MAX: u16 = 64;
/// Maximum number of entries in a member's list of links, and in its list of nodes that it waits
/// for: the gossip codec would corrupt a value longer than 64 KiB.
pub const LINKS_MAX: usize = 4_096;

/// The stage of a node's life. A node only moves on to later ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MemberState {
    /// The node has data of an earlier start, and looks for the nodes whose data may be newer. Earlier versions
    /// can't read this, so they don't see the node yet.
    Recovering,
    /// The node learns: the others give it copies of what it will own.
    Joining,
    /// The node may be in views.
    Up,
    /// The node is out of all views and still answers.
    Leaving,
}

impl MemberState {
    fn as_str(self) -> &'static str {
        match self {
            Self::Recovering => "recovering",
            Self::Joining => "joining",
            Self::Up => "up",
            Self::Leaving => "leaving",
        }
    }
}

/// Sets the state, unless a later one is set already.
pub(super) fn raise(state: &watch::Sender<MemberState>, later: MemberState) {
    state.send_if_modified(|state| {
        let raised = later > *state;
        *state = later.max(*state);
        raised
    });
}

/// The facts that a member gossips of itself. Its name and link address aren't among them: they are
/// its identity in gossip.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberFacts {
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The URL at which clients reach it.
    pub client_url: String,
    /// The stage of its life.
    pub state: MemberState,
    /// The peers that it has a working link to, sorted. Empty in a large cluster, where all members read `unlinked`.
    pub links: Vec<NameHash>,
    /// The `up` members that it has no working link to, sorted. Earlier versions don't gossip this.
    pub unlinked: Option<Vec<NameHash>>,
    /// How many members it knows, without those that join. Earlier versions don't gossip this.
    pub census: Option<Census>,
    /// The nodes that it saw leave the view and waits for, sorted. Empty if it doesn't gossip this list.
    pub awaits: Vec<Awaited>,
    /// The stable memberships that it counts; empty unless its `partition` is `majority`.
    pub stable: BTreeSet<Names>,
    /// The newest version of peer frames that it speaks.
    pub protocol: u32,
    /// The number of copies that it is set to. All go by the least.
    pub copies: u8,
    /// Its number of slots. A member with another number belongs to another cluster.
    pub slots: u16,
    /// Its share of the ring.
    pub weight: u16,
    /// Whether it has memory for more data. A member that doesn't gossip this has enough.
    pub room: Headroom,
    /// The address at which PHP workers of GatewayWorker reach it, if it serves them.
    pub gatewayworker: Option<SocketAddrV4>,
    /// `HOST:PORT` at which clients of Redis reach it, if it serves them.
    pub redis: Option<String>,
    /// The gateways in PHP that are registered at it.
    pub gateways: Vec<SocketAddrV4>,
}

/// Tells a joining node whether it knows all members that another one knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Census {
    /// How many there are, without those that join.
    pub members: u32,
    /// The sum of the hashes of their names.
    pub names: u32,
}

impl Census {
    /// Counts these members.
    pub fn of(names: impl Iterator<Item = NameHash>) -> Self {
        names.fold(Self::default(), |census, name| Self {
            members: census.members + 1,
            names: census.names.wrapping_add(name.0),
        })
    }

    /// Whether it may count a member that `other` doesn't.
    pub fn exceeds(self, other: Self) -> bool {
        self.members > other.members || (self.members == other.members && self != other)
    }
}

/// Why the facts of a node can't be used. Until they can, the node doesn't count as a member.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum FactsError {
    /// The fact hasn't arrived yet, or the member doesn't gossip it.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// The value of the fact can't be read.
    #[error("{key} is {value:?}, which this version can't read")]
    Unreadable {
        /// The key of the fact.
        key: &'static str,
        /// The first characters of the value.
        value: String,
    },
}

const INCARNATION: &str = "id";
const CLIENT_URL: &str = "url";
/// Key of the state in gossip.
pub(super) const STATE: &str = "state";
/// Key of the list of links in gossip.
pub(super) const LINKS: &str = "links";
/// Key of the list of missing links in gossip.
pub(super) const UNLINKED: &str = "unlinked";
/// Key of the census in gossip.
pub(super) const CENSUS: &str = "census";
/// Key of the list of nodes that the member waits for, in gossip.
pub(super) const AWAITS: &str = "awaits";
const PROTOCOL: &str = "proto";
const COPIES: &str = "copies";
const SLOTS: &str = "slots";
const WEIGHT: &str = "weight";
/// Key of the stable memberships in gossip.
pub(super) const STABLE: &str = "stable";
/// Key of the room in gossip.
pub(super) const ROOM: &str = "room";
const GATEWAYWORKER: &str = "gatewayworker";
const REDIS: &str = "redis";
/// Key of the gateways in PHP in gossip.
pub(super) const GATEWAYS: &str = "gateways";

impl MemberFacts {
    /// The keys and values that gossip carries.
    pub fn to_pairs(&self) -> Vec<(String, String)> {
        let mut pairs = vec![
            (INCARNATION, self.incarnation.to_string()),
            (CLIENT_URL, self.client_url.clone()),
            (PROTOCOL, self.protocol.to_string()),
            (COPIES, self.copies.to_string()),
            (SLOTS, self.slots.to_string()),
            (WEIGHT, self.weight.to_string()),
            (LINKS, self.links_text()),
            (AWAITS, self.awaits_text()),
            (STATE, self.state.as_str().to_owned()),
        ];
        if self.unlinked.is_some() {
            pairs.push((UNLINKED, self.unlinked_text()));
        }
        if self.census.is_some() {
            pairs.push((CENSUS, self.census_text()));
        }
        if self.room != Headroom::Enough {
            pairs.push((ROOM, room_text(self.room).to_owned()));
        }
        if !self.stable.is_empty() {
            pairs.push((STABLE, self.stable_text()));
        }
        if let Some(address) = self.gatewayworker {
            pairs.push((GATEWAYWORKER, address.to_string()));
        }
        if let Some(address) = &self.redis {
            pairs.push((REDIS, address.clone()));
        }
        if !self.gateways.is_empty() {
            pairs.push((GATEWAYS, gateways_text(&self.gateways)));
        }
        pairs.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
    }

    /// The value of the state's key.
    pub(super) fn state_text(&self) -> &'static str {
        self.state.as_str()
    }

    /// The value of the links' key.
    pub(super) fn links_text(&self) -> String {
        text_of(self.links.iter().map(|link| link.0))
    }

    /// The value of the key for missing links.
    pub(super) fn unlinked_text(&self) -> String {
        text_of(self.unlinked.iter().flatten().map(|link| link.0).collect::<Vec<_>>().into_iter())
    }

    /// The value of the census' key.
    pub(super) fn census_text(&self) -> String {
        let Census { members, names } = self.census.unwrap_or_default();
        text_of([members, names].into_iter())
    }

    /// The links of this member.
    pub fn links(&self) -> Links {
        match &self.unlinked {
            Some(unlinked) if self.links.is_empty() => Links::AllBut(unlinked.clone()),
            _ => Links::With(self.links.clone()),
        }
    }

    /// The value of the key for the nodes that the member waits for.
    pub(super) fn awaits_text(&self) -> String {
        text_of(self.awaits.iter().map(|node| node.0))
    }

    /// The value of the key for the stable memberships: lists of names with commas between them.
    pub(super) fn stable_text(&self) -> String {
        let lists = self.stable.iter().map(|names| text_of(names.iter().map(|name| name.0)));
        lists.collect::<Vec<_>>().join(",")
    }

    /// Reads the facts from gossip; skips unknown keys.
    pub fn read<'a>(value_of: impl Fn(&str) -> Option<&'a str>) -> Result<Self, FactsError> {
        let text = |key: &'static str| value_of(key).ok_or(FactsError::Missing(key));
        let client_url = text(CLIENT_URL)?;
        if client_url.len() > URL_BYTES_MAX {
            return Err(unreadable(CLIENT_URL, client_url));
        }
        let weight = number(WEIGHT, text(WEIGHT)?)?;
        if !(1..=WEIGHT_MAX).contains(&weight) {
            return Err(unreadable(WEIGHT, text(WEIGHT)?));
        }
        let copies = number(COPIES, text(COPIES)?)?;
        if copies == 0 {
            return Err(unreadable(COPIES, text(COPIES)?));
        }
        Ok(Self {
            incarnation: number(INCARNATION, text(INCARNATION)?)?,
            client_url: client_url.to_owned(),
            state: read_state(text(STATE)?)?,
            links: read_list(LINKS, text(LINKS)?, NameHash)?,
            unlinked: value_of(UNLINKED).map(|it| read_list(UNLINKED, it, NameHash)).transpose()?,
            census: value_of(CENSUS).and_then(read_census),
            awaits: read_list(AWAITS, value_of(AWAITS).unwrap_or(""), Awaited)?,
            stable: read_stable(value_of(STABLE).unwrap_or(""))?,
            protocol: number(PROTOCOL, text(PROTOCOL)?)?,
            copies,
            slots: number(SLOTS, text(SLOTS)?)?,
            weight,
            room: value_of(ROOM).map_or(Headroom::Enough, read_room),
            // Workers can't be told any other address.
            gatewayworker: value_of(GATEWAYWORKER).and_then(|address| address.parse().ok()),
            redis: value_of(REDIS).filter(|it| it.len() <= ADDRESS_BYTES_MAX).map(str::to_owned),
            gateways: read_gateways(value_of(GATEWAYS).unwrap_or("")),
        })
    }
}

/// The value of the room's key.
pub(super) fn room_text(room: Headroom) -> &'static str {
    match room {
        Headroom::Enough => "enough",
        Headroom::Little => "little",
        Headroom::No => "no",
        Headroom::NoDisk => "no disk",
    }
}

/// The value of the gateways' key: their addresses, with commas between them.
pub fn gateways_text(gateways: &[SocketAddrV4]) -> String {
    gateways.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Leaves out what isn't an address: workers can't be told of it.
fn read_gateways(text: &str) -> Vec<SocketAddrV4> {
    text.split(',').filter_map(|address| address.parse().ok()).collect()
}

/// An unknown word comes from a later version and means even less room, so it counts as `No`.
fn read_room(text: &str) -> Headroom {
    Headroom::ALL.into_iter().find(|room| room_text(*room) == text).unwrap_or(Headroom::No)
}

fn unreadable(key: &'static str, value: &str) -> FactsError {
    FactsError::Unreadable { key, value: value.chars().take(40).collect() }
}

fn number<T: FromStr>(key: &'static str, value: &str) -> Result<T, FactsError> {
    value.parse().map_err(|_| unreadable(key, value))
}

fn read_state(text: &str) -> Result<MemberState, FactsError> {
    let states =
        [MemberState::Recovering, MemberState::Joining, MemberState::Up, MemberState::Leaving];
    let state = states.into_iter().find(|state| state.as_str() == text);
    state.ok_or_else(|| unreadable(STATE, text))
}

/// Writes a list for gossip: eight hexadecimal digits for each entry.
fn text_of(list: impl ExactSizeIterator<Item = u32>) -> String {
    let mut text = String::with_capacity(8 * list.len());
    for entry in list.take(LINKS_MAX) {
        // Writing to a string can't fail.
        let _ = write!(text, "{entry:08x}");
    }
    text
}

fn read_list<T: Ord>(
    key: &'static str,
    text: &str,
    entry: impl Fn(u32) -> T,
) -> Result<Vec<T>, FactsError> {
    let digits = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !digits || !text.len().is_multiple_of(8) || text.len() > 8 * LINKS_MAX {
        return Err(unreadable(key, text));
    }
    let number = |at: usize| u32::from_str_radix(&text[at..at + 8], 16);
    let numbers: Result<Vec<u32>, _> = (0..text.len()).step_by(8).map(number).collect();
    let mut list: Vec<T> =
        numbers.map_err(|_| unreadable(key, text))?.into_iter().map(entry).collect();
    list.sort_unstable();
    list.dedup();
    Ok(list)
}

/// Nothing, if a later version writes something else.
fn read_census(text: &str) -> Option<Census> {
    let number = |digits: &str| u32::from_str_radix(digits, 16).ok();
    let (members, names) = text.split_at_checked(8)?;
    Some(Census { members: number(members)?, names: number(names)? })
}

fn read_stable(text: &str) -> Result<BTreeSet<Names>, FactsError> {
    let lists = text.split(',').filter(|list| !list.is_empty());
    let lists = lists.map(|list| read_list(STABLE, list, NameHash));
    let stable = lists.collect::<Result<BTreeSet<Names>, _>>()?;
    let names: usize = stable.iter().map(Vec::len).sum();
    if names <= NAMES_MAX { Ok(stable) } else { Err(unreadable(STABLE, text)) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn facts() -> MemberFacts {
        MemberFacts {
            incarnation: Incarnation(5 << 100),
            client_url: "ws://a:8000".to_owned(),
            state: MemberState::Up,
            links: vec![NameHash(3), NameHash(0xffff_fff0)],
            unlinked: None,
            census: None,
            awaits: vec![Awaited(7)],
            stable: BTreeSet::new(),
            protocol: 1,
            copies: 2,
            slots: 16384,
            weight: 3,
            room: Headroom::Enough,
            gatewayworker: None,
            redis: None,
            gateways: vec![],
        }
    }

    fn read(pairs: &BTreeMap<String, String>) -> Result<MemberFacts, FactsError> {
        MemberFacts::read(|key| pairs.get(key).map(String::as_str))
    }

    #[test]
    fn facts_survive_gossip_and_unknown_keys() {
        let mut pairs: BTreeMap<_, _> = facts().to_pairs().into_iter().collect();
        pairs.insert("from-the-future".to_owned(), "x".to_owned());
        assert_eq!(read(&pairs), Ok(facts()));
        pairs.remove(AWAITS);
        let waits_for_nobody = MemberFacts { awaits: vec![], ..facts() };
        assert_eq!(read(&pairs), Ok(waits_for_nobody), "an earlier version doesn't say");
    }

    #[test]
    fn who_has_little_room_says_so() {
        for room in Headroom::ALL {
            let facts = MemberFacts { room, ..facts() };
            assert_eq!(read(&facts.to_pairs().into_iter().collect()), Ok(facts));
        }
        let mut pairs: BTreeMap<_, _> = facts().to_pairs().into_iter().collect();
        pairs.insert(ROOM.to_owned(), "from the future".to_owned());
        assert_eq!(read(&pairs).map(|facts| facts.room), Ok(Headroom::No));
    }

    #[test]
    fn workers_of_php_are_told_where_the_member_is() {
        let gatewayworker = Some("10.0.0.1:1236".parse().expect("an address"));
        let facts = MemberFacts { gatewayworker, redis: Some("n1:6379".into()), ..facts() };
        let mut pairs: BTreeMap<_, _> = facts.to_pairs().into_iter().collect();
        assert_eq!(read(&pairs), Ok(facts));
        pairs.insert(GATEWAYWORKER.to_owned(), "from the future".to_owned());
        assert_eq!(read(&pairs).map(|facts| facts.gatewayworker), Ok(None));
    }

    #[test]
    fn gateways_in_php_are_told_of() {
        let gateways = ["10.0.0.1:2900", "10.0.0.2:2900"].map(|it| it.parse().expect("an address"));
        let facts = MemberFacts { gateways: gateways.to_vec(), ..facts() };
        let mut pairs: BTreeMap<_, _> = facts.to_pairs().into_iter().collect();
        assert_eq!(read(&pairs), Ok(facts));
        pairs.insert(GATEWAYS.to_owned(), "10.0.0.1:2900,from the future,".to_owned());
        assert_eq!(read(&pairs).map(|facts| facts.gateways), Ok(gateways[..1].to_vec()));
    }

    #[test]
    fn missing_links_take_the_place_of_links() {
        let census = Census::of([NameHash(2), NameHash(u32::MAX)].into_iter());
        let (unlinked, census) = (Some(vec![NameHash(9)]), Some(census));
        let both = MemberFacts { unlinked, census, ..facts() };
        let pairs: BTreeMap<_, _> = both.to_pairs().into_iter().collect();
        assert_eq!(
            (pairs[UNLINKED].as_str(), pairs[CENSUS].as_str()),
            ("00000009", "0000000200000001")
        );
        assert_eq!(read(&pairs), Ok(both.clone()));
        assert_eq!(both.links(), Links::With(both.links.clone()), "an earlier version is there");
        let alone = MemberFacts { links: vec![], ..both };
        assert_eq!(alone.links(), Links::AllBut(vec![NameHash(9)]));
    }

    #[test]
    fn stable_memberships_are_gossiped_if_there_are_any() {
        let lists = [vec![NameHash(1), NameHash(2), NameHash(3)], vec![NameHash(2)]];
        let facts = MemberFacts { stable: lists.into(), ..facts() };
        let mut pairs: BTreeMap<_, _> = facts.to_pairs().into_iter().collect();
        assert_eq!(pairs[STABLE], "000000010000000200000003,00000002");
        assert_eq!(read(&pairs), Ok(facts));
        let list = |first: usize| {
            (first..first + LINKS_MAX).map(|name| format!("{name:08x}")).collect::<String>()
        };
        pairs.insert(STABLE.to_owned(), format!("{},{}", list(0), list(1)));
        let refused = read(&pairs);
        assert!(matches!(refused, Err(FactsError::Unreadable { key: STABLE, .. })), "{refused:?}");
    }

    #[test]
    fn gossip_is_that_of_released_versions() {
        let golden = include_str!("../../tests/golden/gossip-1.txt");
        let golden = golden.lines().filter(|line| !line.starts_with('#'));
        let golden: BTreeMap<String, String> = golden
            .filter_map(|line| line.split_once(' '))
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        assert_eq!(read(&golden), Ok(facts()));
        assert_eq!(facts().to_pairs().into_iter().collect::<BTreeMap<_, _>>(), golden);
        let states =
            [MemberState::Joining, MemberState::Up, MemberState::Leaving].map(MemberState::as_str);
        assert_eq!(states, ["joining", "up", "leaving"]);
    }

    #[test]
    fn facts_are_small() {
        let bytes: usize =
            facts().to_pairs().iter().map(|(key, value)| key.len() + value.len()).sum();
        assert!(bytes + URL_BYTES_MAX < 1_024, "{bytes} bytes of facts");
    }

    #[test]
    fn half_of_the_facts_are_an_error_that_names_the_rest() {
        let mut pairs: BTreeMap<_, _> = facts().to_pairs().into_iter().collect();
        pairs.remove(STATE);
        assert_eq!(read(&pairs), Err(FactsError::Missing(STATE)));
    }

    #[test]
    fn foreign_values_are_errors_not_panics() {
        let cases = [
            (LINKS, "abc"),
            (AWAITS, "0123456"),
            (LINKS, "ééééaaaa"),
            (STATE, "asleep"),
            (WEIGHT, "0"),
            (WEIGHT, "65"),
            (SLOTS, "-1"),
            (COPIES, "0"),
            (INCARNATION, "7"),
        ];
        for (key, value) in cases {
            let mut pairs: BTreeMap<_, _> = facts().to_pairs().into_iter().collect();
            pairs.insert(key.to_owned(), value.to_owned());
            let expected = FactsError::Unreadable { key, value: value.to_owned() };
            assert_eq!(read(&pairs), Err(expected));
        }
    }

    #[test]
    fn states_go_one_way() {
        let state = watch::Sender::new(MemberState::Joining);
        raise(&state, MemberState::Leaving);
        raise(&state, MemberState::Up);
        assert_eq!(*state.borrow(), MemberState::Leaving);
    }
}
