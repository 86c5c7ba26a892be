//! The metadata that a member gossips about itself. It rarely changes, and is under 1 KiB without the lists of nodes.
use std::fmt::Write as _;
use std::net::SocketAddrV4;
use std::str::FromStr;
use std::sync::Arc;

use thiserror::Error;
use tokio::sync::watch;

use super::standby::{DiskLatency, Impairment};
use orbweb_config::ZONE_BYTES_MAX;
use orbweb_members::quorum::QuorumState;
use orbweb_members::view::{IncarnationHash, Links, NameHash};
use orbweb_protocol::identity::ClusterId;
use orbweb_protocol::ids::Incarnation;
use orbweb_runtime::memory::Headroom;

pub(super) mod quorum;

/// Maximum length of the client URL in bytes, because it is gossiped to every node.
pub const URL_BYTES_MAX: usize = 256;
/// Maximum length of a `HOST:PORT` in bytes: the longest DNS name plus a port.
const ADDRESS_BYTES_MAX: usize = 260;
/// Maximum weight. A node then has 64 × 256 entries on the ring; a larger ring would be slow to compute.
pub const WEIGHT_MAX: u16 = 64;
/// Maximum number of entries in a member's list of links, and in its list of distrusted nodes. The gossip codec would
/// corrupt a value longer than 64 KiB.
pub const LINKS_MAX: usize = 4_096;

/// A node's lifecycle state. A node only advances to later states.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MemberState {
    /// The node has data from a previous run and looks for nodes whose data may be newer. Older versions can't parse
    /// this state, so they don't see the node yet.
    Recovering,
    /// The node is a learner: its peers send it snapshots of the slots that it will own.
    Joining,
    /// The node may be in views.
    Up,
    /// The node is out of all views but still responds.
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
pub(super) fn advance_state(state: &watch::Sender<MemberState>, new_state: MemberState) {
    state.send_if_modified(|state| {
        let advanced = new_state > *state;
        *state = new_state.max(*state);
        advanced
    });
}

/// The metadata that a member gossips about itself. Its name and link address aren't included: they are its gossip
/// identity.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberMetadata {
    /// Distinguishes this run of the node from other runs under its name.
    pub incarnation: Incarnation,
    /// The URL at which clients reach it.
    pub client_url: String,
    /// Its lifecycle state.
    pub state: MemberState,
    /// The peers that it has a working link to, sorted. Empty in a large cluster, which uses `unlinked`.
    pub links: Vec<NameHash>,
    /// The `up` members that it has no working link to, sorted. Older versions don't gossip this.
    pub unlinked: Option<Vec<NameHash>>,
    /// A digest of the members that it knows, excluding joining ones. Older versions don't gossip this.
    pub member_digest: Option<MemberDigest>,
    /// The nodes that it saw leave the view and whose re-entry delay (flap damping) hasn't passed, sorted. Empty if it
    /// doesn't gossip this list.
    pub distrusted: Vec<IncarnationHash>,
    /// The membership on which it bases its quorum.
    pub quorum: QuorumState,
    /// The identity of its cluster, once it knows one.
    pub cluster: Option<ClusterId>,
    /// The layout of the cluster's keys, once it knows one. Membership doesn't interpret the text.
    pub layout: Option<String>,
    /// The newest peer protocol version that it supports.
    pub protocol: u32,
    /// Its configured replication factor. The smallest value among the members applies.
    pub copies: u8,
    /// Its number of slots. A member with a different number belongs to another cluster.
    pub slots: u16,
    /// Its relative share of the ring.
    pub weight: u16,
    /// Its zone, if it has one.
    pub zone: Option<Arc<str>>,
    /// Why it should own no slots, if it is impaired.
    pub impairment: Option<Impairment>,
    /// The latency of its disk, if its acknowledgements wait for one. Release 0.7 doesn't gossip this.
    pub disk_latency: Option<DiskLatency>,
    /// Whether its process has stalled lately. Release 0.7 doesn't gossip this.
    pub has_stalled: bool,
    /// Whether it has memory for more data. A member that doesn't gossip this has enough.
    pub headroom: Headroom,
    /// The address at which GatewayWorker's PHP workers reach it, if it serves them.
    pub gatewayworker: Option<SocketAddrV4>,
    /// The `HOST:PORT` at which Redis clients reach it, if it serves them.
    pub redis: Option<String>,
    /// The PHP gateways (GatewayWorker's own Gateway processes) that are registered with it.
    pub gateways: Vec<SocketAddrV4>,
}

/// A digest of a set of members. A joining node compares digests to check that it knows every member that a peer knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemberDigest {
    /// The number of members, excluding joining ones.
    pub count: u32,
    /// The wrapping sum of their name hashes.
    pub hash_sum: u32,
}

impl MemberDigest {
    /// Computes the digest of these members.
    pub fn of(names: impl Iterator<Item = NameHash>) -> Self {
        names.fold(Self::default(), |digest, name| Self {
            count: digest.count + 1,
            hash_sum: digest.hash_sum.wrapping_add(name.0),
        })
    }

    /// Whether this digest may cover a member that `other` doesn't.
    pub fn exceeds(self, other: Self) -> bool {
        self.count > other.count || (self.count == other.count && self != other)
    }
}

/// An error in a node's metadata. The node doesn't count as a member until its metadata is valid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MetadataError {
    /// The key hasn't arrived yet, or the member doesn't gossip it.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// The value can't be parsed.
    #[error("{key} is {value:?}, which this version can't parse")]
    Invalid {
        /// The gossip key.
        key: &'static str,
        /// The first characters of the value.
        value: String,
    },
}

const INCARNATION: &str = "id";
const CLIENT_URL: &str = "url";
/// Gossip key of the state.
pub(super) const STATE: &str = "state";
/// Gossip key of the list of links.
pub(super) const LINKS: &str = "links";
/// Gossip key of the list of missing links.
pub(super) const UNLINKED: &str = "unlinked";
/// Gossip key of the member digest.
pub(super) const MEMBER_DIGEST: &str = "census";
/// Gossip key of the list of distrusted nodes.
pub(super) const DISTRUSTED: &str = "awaits";
const PROTOCOL: &str = "proto";
const COPIES: &str = "copies";
const SLOTS: &str = "slots";
const WEIGHT: &str = "weight";
const ZONE: &str = "zone";
/// Gossip key of the impairment.
pub(super) const IMPAIRMENT: &str = "impaired";
/// Gossip key of the disk's latency.
pub(super) const DISK_LATENCY: &str = "disk_ms";
/// Gossip key of a recent stall.
pub(super) const STALLED: &str = "stalled";
/// Gossip key of the cluster's identity.
pub(super) const CLUSTER: &str = "cluster";
/// Gossip key of the layout.
pub(super) const LAYOUT: &str = "layout";
/// Gossip key of the headroom.
pub(super) const HEADROOM: &str = "room";
/// Gossip key of the headroom for values. It is separate because release 0.3 treats an unknown headroom as exhausted.
const VALUE_HEADROOM: &str = "values";
const GATEWAYWORKER: &str = "gatewayworker";
const REDIS: &str = "redis";
/// Gossip key of the PHP gateways.
pub(super) const GATEWAYS: &str = "gateways";

impl MemberMetadata {
    /// Encodes the metadata as gossip key-value pairs.
    pub fn to_pairs(&self) -> Vec<(String, String)> {
        let mut pairs = vec![
            (INCARNATION, self.incarnation.to_string()),
            (CLIENT_URL, self.client_url.clone()),
            (PROTOCOL, self.protocol.to_string()),
            (COPIES, self.copies.to_string()),
            (SLOTS, self.slots.to_string()),
            (WEIGHT, self.weight.to_string()),
            (LINKS, self.encode_links()),
            (DISTRUSTED, self.encode_distrusted()),
            (STATE, self.state.as_str().to_owned()),
        ];
        if let Some(zone) = &self.zone {
            // Gossip delivers keys in this order, so no peer sees the member without its zone.
            pairs.insert(0, (ZONE, zone.to_string()));
        }
        if let Some(cluster) = self.cluster {
            pairs.insert(0, (CLUSTER, cluster.to_string()));
        }
        if let Some(layout) = &self.layout {
            pairs.push((LAYOUT, layout.clone()));
        }
        if self.quorum != QuorumState::default() {
            pairs.insert(0, (quorum::MEMBERSHIP, quorum::encode(&self.quorum)));
        }
        if self.impairment.is_some() {
            pairs.push((IMPAIRMENT, self.encode_impairment().to_owned()));
        }
        if let Some(DiskLatency(ms)) = self.disk_latency {
            pairs.push((DISK_LATENCY, ms.to_string()));
        }
        if self.has_stalled {
            pairs.push((STALLED, true.to_string()));
        }
        if self.unlinked.is_some() {
            pairs.push((UNLINKED, self.encode_unlinked()));
        }
        if self.member_digest.is_some() {
            pairs.push((MEMBER_DIGEST, self.encode_member_digest()));
        }
        if self.headroom != Headroom::Enough {
            pairs.extend(encode_headroom(self.headroom).map(|(key, text)| (key, text.to_owned())));
        }
        if let Some(address) = self.gatewayworker {
            pairs.push((GATEWAYWORKER, address.to_string()));
        }
        if let Some(address) = &self.redis {
            pairs.push((REDIS, address.clone()));
        }
        if !self.gateways.is_empty() {
            pairs.push((GATEWAYS, encode_gateways(&self.gateways)));
        }
        pairs.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
    }

    /// `protocol` as a version of links.
    pub fn protocol_version(&self) -> u16 {
        u16::try_from(self.protocol).unwrap_or(u16::MAX)
    }

    /// Encodes the value of [`STATE`].
    pub(super) fn encode_state(&self) -> &'static str {
        self.state.as_str()
    }

    /// Encodes the value of [`IMPAIRMENT`].
    pub(super) fn encode_impairment(&self) -> &'static str {
        self.impairment.map_or("", Impairment::as_str)
    }

    /// Encodes the value of [`LINKS`].
    pub(super) fn encode_links(&self) -> String {
        encode_list(self.links.iter().map(|link| link.0))
    }

    /// Encodes the value of [`UNLINKED`].
    pub(super) fn encode_unlinked(&self) -> String {
        encode_list(
            self.unlinked.iter().flatten().map(|link| link.0).collect::<Vec<_>>().into_iter(),
        )
    }

    /// Encodes the value of [`MEMBER_DIGEST`].
    pub(super) fn encode_member_digest(&self) -> String {
        let MemberDigest { count, hash_sum } = self.member_digest.unwrap_or_default();
        encode_list([count, hash_sum].into_iter())
    }

    /// The links of this member.
    pub fn links(&self) -> Links {
        match &self.unlinked {
            Some(unlinked) if self.links.is_empty() => Links::AllExcept(unlinked.clone()),
            _ => Links::Only(self.links.clone()),
        }
    }

    /// Encodes the value of [`DISTRUSTED`].
    pub(super) fn encode_distrusted(&self) -> String {
        encode_list(self.distrusted.iter().map(|node| node.0))
    }

    /// Parses the metadata from gossip key-value pairs. Unknown keys are ignored.
    pub fn parse<'a>(value_of: impl Fn(&str) -> Option<&'a str>) -> Result<Self, MetadataError> {
        let required = |key: &'static str| value_of(key).ok_or(MetadataError::Missing(key));
        let client_url = required(CLIENT_URL)?;
        if client_url.len() > URL_BYTES_MAX {
            return Err(invalid_value(CLIENT_URL, client_url));
        }
        let weight = parse_number(WEIGHT, required(WEIGHT)?)?;
        if weight > WEIGHT_MAX {
            return Err(invalid_value(WEIGHT, required(WEIGHT)?));
        }
        let copies = parse_number(COPIES, required(COPIES)?)?;
        if copies == 0 {
            return Err(invalid_value(COPIES, required(COPIES)?));
        }
        Ok(Self {
            incarnation: parse_number(INCARNATION, required(INCARNATION)?)?,
            client_url: client_url.to_owned(),
            state: parse_state(required(STATE)?)?,
            links: parse_list(LINKS, required(LINKS)?, NameHash)?,
            unlinked: value_of(UNLINKED)
                .map(|it| parse_list(UNLINKED, it, NameHash))
                .transpose()?,
            member_digest: value_of(MEMBER_DIGEST).and_then(parse_member_digest),
            distrusted: parse_list(
                DISTRUSTED,
                value_of(DISTRUSTED).unwrap_or(""),
                IncarnationHash,
            )?,
            quorum: quorum::parse(&value_of)?,
            cluster: value_of(CLUSTER).and_then(|text| text.parse().ok()),
            layout: value_of(LAYOUT).map(str::to_owned),
            protocol: parse_number(PROTOCOL, required(PROTOCOL)?)?,
            copies,
            slots: parse_number(SLOTS, required(SLOTS)?)?,
            weight,
            headroom: parse_headroom(value_of(HEADROOM), value_of(VALUE_HEADROOM)),
            zone: value_of(ZONE)
                .filter(|it| (1..=ZONE_BYTES_MAX).contains(&it.len()))
                .map(Arc::from),
            impairment: value_of(IMPAIRMENT).and_then(Impairment::parse),
            disk_latency: value_of(DISK_LATENCY).and_then(|ms| ms.parse().ok()).map(DiskLatency),
            has_stalled: value_of(STALLED) == Some("true"),
            // Workers can only be given an IPv4 address, so any other value is ignored.
            gatewayworker: value_of(GATEWAYWORKER).and_then(|address| address.parse().ok()),
            redis: value_of(REDIS).filter(|it| it.len() <= ADDRESS_BYTES_MAX).map(str::to_owned),
            gateways: parse_gateways(value_of(GATEWAYS).unwrap_or("")),
        })
    }
}

/// Encodes the headroom as gossip key-value pairs.
pub(super) fn encode_headroom(headroom: Headroom) -> [(&'static str, &'static str); 2] {
    let (all, values) = match headroom {
        Headroom::Enough => ("enough", ""),
        Headroom::ValuesLow => ("enough", "low"),
        Headroom::ValuesFull => ("enough", "full"),
        Headroom::Low => ("little", ""),
        Headroom::Exhausted => ("no", ""),
        Headroom::DiskFailed => ("no disk", ""),
    };
    [(HEADROOM, all), (VALUE_HEADROOM, values)]
}

/// Encodes the addresses of PHP gateways as a comma-separated list.
pub fn encode_gateways(gateways: &[SocketAddrV4]) -> String {
    gateways.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Skips entries that aren't IPv4 addresses, because workers can't be given those.
fn parse_gateways(text: &str) -> Vec<SocketAddrV4> {
    text.split(',').filter_map(|address| address.parse().ok()).collect()
}

/// An unknown value comes from a newer version and means even less headroom, so it counts as `Headroom::Exhausted`.
fn parse_headroom(all: Option<&str>, values: Option<&str>) -> Headroom {
    let all = all.unwrap_or("enough");
    let values = values.filter(|_| all == "enough").unwrap_or("");
    Headroom::ALL
        .into_iter()
        .find(|headroom| encode_headroom(*headroom).map(|(_, text)| text) == [all, values])
        .unwrap_or(Headroom::Exhausted)
}

fn invalid_value(key: &'static str, value: &str) -> MetadataError {
    MetadataError::Invalid { key, value: value.chars().take(40).collect() }
}

fn parse_number<T: FromStr>(key: &'static str, value: &str) -> Result<T, MetadataError> {
    value.parse().map_err(|_| invalid_value(key, value))
}

fn parse_state(text: &str) -> Result<MemberState, MetadataError> {
    let states =
        [MemberState::Recovering, MemberState::Joining, MemberState::Up, MemberState::Leaving];
    let state = states.into_iter().find(|state| state.as_str() == text);
    state.ok_or_else(|| invalid_value(STATE, text))
}

/// Encodes a list for gossip, with eight hexadecimal digits per entry.
fn encode_list(list: impl ExactSizeIterator<Item = u32>) -> String {
    let mut text = String::with_capacity(8 * list.len());
    for entry in list.take(LINKS_MAX) {
        // Writing to a string can't fail.
        let _ = write!(text, "{entry:08x}");
    }
    text
}

fn parse_list<T: Ord>(
    key: &'static str,
    text: &str,
    entry: impl Fn(u32) -> T,
) -> Result<Vec<T>, MetadataError> {
    let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_hex || !text.len().is_multiple_of(8) || text.len() > 8 * LINKS_MAX {
        return Err(invalid_value(key, text));
    }
    let parse_entry = |offset: usize| u32::from_str_radix(&text[offset..offset + 8], 16);
    let numbers: Result<Vec<u32>, _> = (0..text.len()).step_by(8).map(parse_entry).collect();
    let mut list: Vec<T> =
        numbers.map_err(|_| invalid_value(key, text))?.into_iter().map(entry).collect();
    list.sort_unstable();
    list.dedup();
    Ok(list)
}

/// Returns `None` if a newer version uses another format.
fn parse_member_digest(text: &str) -> Option<MemberDigest> {
    let parse_hex = |digits: &str| u32::from_str_radix(digits, 16).ok();
    let (count, hash_sum) = text.split_at_checked(8)?;
    Some(MemberDigest { count: parse_hex(count)?, hash_sum: parse_hex(hash_sum)? })
}

#[cfg(test)]
mod tests;
