//! Control frames of a link: hello, accept, refusal, ping, gossip. They are MessagePack with field names. A decoder
//! skips unknown fields, so versions can be mixed. The same link carries the frames of the state machines, which have
//! no field names: read [`PROTOCOL_MAX`] before you change one.
use std::fmt;
use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::identity::{ClusterId, Provenance};
use super::ids::{Incarnation, NodeId};
use super::membership::MemberAddress;
use super::msgpack;

/// The ALPN protocol id. A change that version negotiation can't handle needs a new id.
pub const ALPN: &[u8] = b"orbweb/1";
/// The oldest version of peer frames that this build supports: that of the previous release. When you raise it, delete
/// the comparisons with versions up to it, and extend [`upgrade_advice`]. Add the frames that no supported release sends
/// to `RETIRED` in `golden.rs`.
pub const PROTOCOL_MIN: u16 = 8;
/// The newest version of peer frames that this build supports. Release 0.7 uses version 8, which has the frames in
/// `tests/fixtures/golden/frames-1.txt` to `frames-8.txt`.
///
/// A node closes the link when it reads an unknown variant or field. To add a frame, or a field to one:
///
/// 1. If the latest release uses the current version, increment this constant.
/// 2. Give the feature a constant with that number, `PROTOCOL_OF_X`. Never compare with `PROTOCOL_MAX`: it
///    will change again.
/// 3. Put a field last in its struct, as an `Option` that is omitted if it is `None`, like `KeySnapshot::position`. Put a
///    frame under the heading of the new version in `src/core/protocol/peer.rs`, and handle it in `Ownership::handle`
///    or `Router::handle`.
/// 4. Send it only while `ClusterState::protocol_version >= PROTOCOL_OF_X`. That is the lowest version of any member.
///    Check it when the frame is sent, and also for each retry and each logged change: the number falls when a node is
///    rolled back, or returns after a long absence.
/// 5. Accept frames with and without it, whatever the number is, because nodes learn of a change at different times.
///    For the same reason, an older node that isn't a member yet may get it in a response. That node then closes the
///    link, and retries.
/// 6. If the feature stores data that an older node would lose, a node that has such data must refuse links below
///    `PROTOCOL_OF_X` (`validate_hello` in `src/cluster/transport/handshake.rs`). Say in the changelog that using the
///    feature rules out a rollback.
/// 7. Validate its content in `src/core/slots/validate.rs`.
/// 8. Add a sample to `src/core/protocol/golden/frames.rs`. The test prints its line for
///    `tests/fixtures/golden/frames-N.txt`, where N is the version. If that file is new, add it to `FRAMES` in
///    `golden.rs`.
/// 9. Use the feature in the upgrade tests (`tests/e2e/test_rolling.py`).
pub const PROTOCOL_MAX: u16 = 9;
/// Maximum size of a gossip message: the gossip library, chitchat, caps a delta at 65,507 bytes, and a digest of 1,000
/// nodes adds 56,000.
pub const GOSSIP_BYTES_MAX: usize = 192 << 10;
/// Maximum size of a control frame: a gossip message and its envelope.
pub const LINK_FRAME_BYTES_MAX: usize = GOSSIP_BYTES_MAX + (4 << 10);
/// Maximum number of proofs in a hello. There is one for each secret, so two during a secret rotation; a few more are
/// tolerated.
pub const PROOFS_MAX: usize = 4;

/// The advice for the operator if a node's newest version is too old for another node.
pub fn upgrade_advice(version: u16) -> &'static str {
    match version {
        ..=3 => "upgrade all nodes to release 0.3, and then one release at a time to 0.7",
        4 => "upgrade all nodes to release 0.4, and then one release at a time to 0.7",
        5 => "upgrade all nodes to release 0.5, then to 0.6, and then to 0.7",
        6 => "upgrade all nodes to release 0.6, and then to 0.7",
        7 => "upgrade all nodes to release 0.7 first",
        _ => "upgrade all nodes one release at a time",
    }
}

/// A control frame of a link.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LinkFrame {
    /// The sender introduces itself. The first frame in both directions.
    Hello(Box<Hello>),
    /// The sender accepts the receiver's hello. The second frame; the link is up when both nodes have sent it.
    Accept(Accept),
    /// Requests a `Pong`.
    Ping {
        /// The pong echoes this number.
        number: u64,
    },
    /// Acknowledges a ping and all earlier ones.
    Pong {
        /// The number of the latest ping that is acknowledged.
        number: u64,
    },
    /// A message of the membership protocol. It is opaque to the link.
    Gossip(Bytes),
}

/// A node's identity, its cluster, and the protocol versions that it supports.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The oldest version of peer frames that the node supports.
    pub version_min: u16,
    /// The newest version of peer frames that the node supports.
    pub version_max: u16,
    /// Name and incarnation; the certificate must name the same node.
    pub node: NodeId,
    /// Nodes with different cluster names refuse each other.
    pub cluster: String,
    /// The cluster's number of slots.
    pub slots: u16,
    /// The node's configured replication factor.
    pub copies: u8,
    /// The address for other nodes.
    pub advertise: SocketAddr,
    /// The address for clients.
    #[serde(default)]
    pub url: Option<String>,
    /// The uptime of the process, in milliseconds. If two nodes have the same name, the one that started later gives it
    /// up.
    #[serde(default)]
    pub age_ms: u64,
    /// The node's number of working links.
    #[serde(default)]
    pub links: u32,
    /// Proofs that the node knows the cluster's secret: one for each secret that it accepts.
    pub proofs: Vec<Bytes>,
    /// Releases up to 0.5 send none. Their hello must be decoded, so that they learn why they are refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provenance: Option<Provenance>,
    /// Addresses that have belonged to members of its cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<MemberAddress>,
}

impl Hello {
    /// The newest version that both nodes support.
    pub fn common_version(&self, min: u16, max: u16) -> Option<u16> {
        let newest = self.version_max.min(max);
        (newest >= self.version_min && newest >= min).then_some(newest)
    }
}

/// The response to a valid hello.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Accept {
    /// The negotiated version of peer frames.
    pub version: u16,
}

/// Why a node closes a link: the QUIC application error code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub enum CloseCode {
    /// The node is leaving.
    Shutdown = 0,
    /// The hello was refused; the reason is an encoded [`Refuse`].
    Refused = 1,
    /// A frame exceeded a limit or couldn't be decoded.
    Invalid = 2,
    /// Another link to the same node replaced this one.
    Replaced = 3,
    /// No complete hello arrived before the timeout.
    HandshakeTimeout = 4,
    /// The closing node has declared its peer dead. A peer that reads this code is alive, and opens a new link.
    Dead = 5,
}

/// Why a node refuses a link. The messages address the refused node: "yours" is its value, "ours" that of the refusing
/// node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, Error)]
pub enum Refusal {
    /// No common version.
    #[error("no protocol version in common: you support {} to {}, we support {} to {}; {}", .yours.0, .yours.1, .ours.0, .ours.1, upgrade_advice(.yours.1.min(.ours.1)))]
    Version {
        /// Oldest and newest version of the refused node.
        yours: (u16, u16),
        /// Oldest and newest version of the refusing node.
        ours: (u16, u16),
    },
    /// Each side chooses the newest version that both support. A node that accepts with another version would decode
    /// frames incorrectly.
    #[error("you accept with protocol version {yours}, the newest in common is {ours}")]
    Accepted {
        /// The version in the refused node's accept.
        yours: u16,
        /// The version in the refusing node's accept.
        ours: u16,
    },
    /// The nodes belong to different clusters.
    #[error("your cluster is named {yours:?}, ours {ours:?}")]
    Cluster {
        /// The refused node's cluster.
        yours: String,
        /// The refusing node's cluster.
        ours: String,
    },
    /// The nodes belong to two clusters with the same name and secret.
    #[error(
        "your cluster has the identity {yours}, ours {ours}: they merge only if a `join` names the other one, and no address that both have used"
    )]
    OtherCluster {
        /// The refused node's cluster.
        yours: ClusterId,
        /// The refusing node's cluster.
        ours: ClusterId,
    },
    /// Two running nodes have the same disk.
    #[error("the `data_dir` of {} is a copy of that of the running node {}: empty it to add a node, or run `orbweb data detach` to start a separate cluster", .copy.name, .original.name)]
    CopiedDisk {
        /// The node that must exit.
        copy: NodeId,
        /// The node that keeps running.
        original: NodeId,
    },
    /// The clusters have different numbers of slots.
    #[error("your cluster has slots = {yours}, ours has slots = {ours}")]
    Slots {
        /// The refused node's number.
        yours: u16,
        /// The refusing node's number.
        ours: u16,
    },
    /// The certificate or the proof isn't derived from our secret.
    #[error("your secret is not ours")]
    Secret,
    /// The certificate is for another node.
    #[error("your hello names {hello}, but your certificate names {certificate}")]
    Identity {
        /// The node that the hello names.
        hello: String,
        /// The node that the certificate names.
        certificate: String,
    },
    /// Another node has this name and is responsive.
    #[error("node name {} is taken: {yours} uses it, and so does the running node at {theirs}", .holder.name)]
    DuplicateName {
        /// The node that keeps the name.
        holder: NodeId,
        /// Address of the refused node.
        yours: SocketAddr,
        /// Address of the node that keeps the name.
        theirs: SocketAddr,
        /// The uptime of the node that keeps the name, in milliseconds.
        age_ms: u64,
        /// Working links that this node is known to have.
        links: u32,
    },
    /// The two nodes have a working link already.
    #[error("the two nodes already have a working link")]
    AlreadyLinked,
    /// A node dialled itself.
    #[error("the node dialled itself: both endpoints are incarnation {0}")]
    #[serde(rename = "Myself")]
    SelfDial(Incarnation),
    /// A reason that this build doesn't know.
    #[error("{0}")]
    Other(String),
}

/// A refusal on the wire. A node that doesn't know the reason displays the text.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Refuse {
    /// The reason as text.
    pub text: String,
    /// The reason for nodes that know this variant.
    pub reason: Refusal,
}

/// The part of [`Refuse`] that every version has.
#[derive(Deserialize)]
struct RefuseText {
    text: String,
}

impl Refusal {
    /// Swaps "yours" and "ours", so that the text suits the other node.
    pub fn mirrored(self) -> Self {
        match self {
            Self::Version { yours, ours } => Self::Version { yours: ours, ours: yours },
            Self::Accepted { yours, ours } => Self::Accepted { yours: ours, ours: yours },
            Self::Cluster { yours, ours } => Self::Cluster { yours: ours, ours: yours },
            Self::OtherCluster { yours, ours } => Self::OtherCluster { yours: ours, ours: yours },
            Self::Slots { yours, ours } => Self::Slots { yours: ours, ours: yours },
            other => other,
        }
    }

    /// Encodes the refusal as the close reason of a link.
    pub fn encode(&self) -> Vec<u8> {
        let refuse = Refuse { text: self.to_string(), reason: self.clone() };
        rmp_serde::to_vec_named(&refuse).unwrap_or_default()
    }

    /// Decodes a refusal from the close reason of a link.
    pub fn decode(reason: &[u8]) -> Self {
        if let Ok(refuse) = msgpack::decode_named::<Refuse>(reason) {
            return refuse.reason;
        }
        let text = msgpack::decode_named::<RefuseText>(reason).map(|refuse| refuse.text);
        Self::Other(text.unwrap_or_else(|_| "the reason could not be decoded".to_owned()))
    }
}

/// Why a control frame could not be decoded or encoded.
#[derive(Debug, Error)]
pub enum LinkFrameError {
    /// The bytes aren't a control frame that this build knows.
    #[error("a control frame could not be decoded: {0}")]
    Decode(#[from] msgpack::DecodeError),
    /// A frame of this node can't be encoded.
    #[error("a control frame could not be encoded: {0}")]
    Encode(#[from] rmp_serde::encode::Error),
}

impl LinkFrame {
    /// Encodes the frame as MessagePack with field names.
    pub fn encode(&self) -> Result<Vec<u8>, LinkFrameError> {
        Ok(rmp_serde::to_vec_named(self)?)
    }

    /// Decodes a frame. Unknown fields are skipped. An unknown variant is an error, which the caller may ignore.
    pub fn decode(bytes: &[u8]) -> Result<Self, LinkFrameError> {
        Ok(msgpack::decode_named(bytes)?)
    }
}

impl fmt::Display for CloseCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Shutdown => "the node is leaving",
            Self::Refused => "refused",
            Self::Invalid => "a frame exceeded a limit or could not be decoded",
            Self::Replaced => "replaced by another link",
            Self::HandshakeTimeout => "timed out waiting for a complete hello",
            Self::Dead => "the peer was declared dead",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        Hello {
            provenance: None,
            addresses: Vec::new(),
            version_min: 1,
            version_max: 3,
            node: NodeId { name: "a".parse().unwrap(), incarnation: Incarnation(7) },
            cluster: "demo".into(),
            slots: 16384,
            copies: 2,
            advertise: "127.0.0.1:7400".parse().unwrap(),
            url: Some("ws://127.0.0.1:8000".into()),
            age_ms: 5,
            links: 1,
            proofs: vec![Bytes::from_static(&[1; 32])],
        }
    }

    #[test]
    fn a_hello_round_trips() {
        let frame = LinkFrame::Hello(Box::new(hello()));
        assert_eq!(LinkFrame::decode(&frame.encode().unwrap()).unwrap(), frame);
    }

    #[test]
    fn fields_of_later_versions_are_skipped() {
        #[derive(Serialize)]
        enum Later {
            Accept { colour: &'static str, version: u16 },
        }
        let bytes = rmp_serde::to_vec_named(&Later::Accept { colour: "red", version: 1 }).unwrap();
        assert_eq!(LinkFrame::decode(&bytes).unwrap(), LinkFrame::Accept(Accept { version: 1 }));
    }

    #[test]
    fn the_newest_common_version_is_negotiated() {
        assert_eq!(hello().common_version(2, 5), Some(3));
        assert_eq!(hello().common_version(1, 1), Some(1));
        assert_eq!(hello().common_version(4, 5), None);
    }

    #[test]
    fn an_unknown_reason_keeps_its_text() {
        #[derive(Serialize)]
        struct Later {
            text: &'static str,
            reason: &'static str,
        }
        let bytes = rmp_serde::to_vec_named(&Later { text: "too blue", reason: "Blue" }).unwrap();
        assert_eq!(Refusal::decode(&bytes), Refusal::Other("too blue".into()));
        let slots = Refusal::Slots { yours: 1, ours: 2 };
        assert_eq!(Refusal::decode(&slots.encode()), slots);
    }
}
