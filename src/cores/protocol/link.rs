//! Control frames of a link: hello, accept, refusal, ping, gossip. They are MessagePack with field names. A
//! reader skips fields that it doesn't know, so versions can mix. The frames of the cores travel beside them
//! and have no field names: read [`PROTOCOL_MAX`] before you change one.
use std::fmt;
use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::ids::{Incarnation, NodeId};
use super::msgpack;

/// The protocol's name in TLS. A change that no negotiation can bridge needs a new name.
pub const ALPN: &[u8] = b"orbweb/1";
/// The oldest version of peer frames that this build speaks.
pub const PROTOCOL_MIN: u16 = 4;
/// The newest version of peer frames that this build speaks. Version 4 is that of release 0.3, and has the
/// frames in `tests/golden/frames-1.txt` to `frames-4.txt`. Version 5 adds those in `frames-5.txt`.
///
/// To add a frame, or a field to one:
///
/// 1. If the released version speaks the present number, raise this constant.
/// 2. Put a field last in its struct, as an `Option` that is left out if it is `None`, like `KeySnapshot::position`. Put a
///    frame under the version that the constant names in `src/cores/protocol/peer.rs`, and handle it in
///    `Ownership::handle` or `Router::handle`.
/// 3. Send it only to nodes that speak the new version: others close the link when they read a kind or a field that
///    they don't know. `ClusterState::has_older_nodes` says whether there are any, and `PeerFrame::downgrade` then removes
///    the new fields.
/// 4. Check its content in `src/cores/ownership/validate.rs`.
/// 5. Add a sample to `src/cores/protocol/golden/frames.rs`. The test prints its line for `tests/golden/frames-N.txt`,
///    where N is the constant. If that file is new, add it to `FRAMES` in `golden.rs`.
pub const PROTOCOL_MAX: u16 = 5;
/// The first version in which values have a history and a replica set.
pub const PROTOCOL_OF_REPLICA_SETS: u16 = 5;
/// Longest gossip message: chitchat caps a delta at 65,507 bytes, and a digest of 1,000 nodes adds
/// 56,000.
pub const GOSSIP_BYTES_MAX: usize = 192 << 10;
/// Longest control frame: a gossip message and its envelope.
pub const LINK_FRAME_BYTES_MAX: usize = GOSSIP_BYTES_MAX + (4 << 10);
/// Proofs in a hello. There is one for each secret, so two while a secret is being replaced; a few more are
/// tolerated.
pub const PROOFS_MAX: usize = 4;

/// A frame of a link's own stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LinkFrame {
    /// The sender introduces itself. The first frame in both directions.
    Hello(Box<Hello>),
    /// The receiver's hello is fine. The second frame; the link is up when both nodes have sent it.
    Accept(Accept),
    /// Asks for a `Pong`.
    Ping {
        /// The answer repeats it.
        number: u64,
    },
    /// Answers a ping and all before it.
    Pong {
        /// The ping's number.
        number: u64,
    },
    /// A message of the gossip between both nodes.
    Gossip(Bytes),
}

/// A node's identity, its cluster, and what it speaks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The oldest version of peer frames that it speaks.
    pub version_min: u16,
    /// The newest version of peer frames that it speaks.
    pub version_max: u16,
    /// Name and incarnation; the certificate must name the same node.
    pub node: NodeId,
    /// The cluster's name.
    pub cluster: String,
    /// Slots of the cluster.
    pub slots: u16,
    /// The copies of each publication and record that it is set to.
    pub copies: u8,
    /// The address for other nodes.
    pub advertise: SocketAddr,
    /// The address for clients.
    #[serde(default)]
    pub url: Option<String>,
    /// How long the process has been running, in milliseconds. If two nodes have one name, the younger
    /// yields.
    #[serde(default)]
    pub age_ms: u64,
    /// How many working links it has.
    #[serde(default)]
    pub links: u32,
    /// Proofs that it knows the cluster's secret: one for each secret that it accepts.
    pub proofs: Vec<Bytes>,
}

impl Hello {
    /// The newest version that both speak.
    pub fn common_version(&self, min: u16, max: u16) -> Option<u16> {
        let newest = self.version_max.min(max);
        (newest >= self.version_min && newest >= min).then_some(newest)
    }
}

/// The answer to a valid hello.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Accept {
    /// The version of peer frames that both will speak.
    pub version: u16,
}

/// Why a node closes a link: the application's error code in QUIC.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub enum CloseCode {
    /// The node is leaving.
    Shutdown = 0,
    /// The hello was refused; the reason is an encoded [`Refuse`].
    Refused = 1,
    /// A frame broke a limit or couldn't be read.
    Invalid = 2,
    /// Another link to the same node took its place.
    Replaced = 3,
    /// No complete hello came in time.
    HandshakeTimeout = 4,
    /// The closing node takes the other one for dead. If that one reads this, it is alive, and makes a new
    /// link.
    Dead = 5,
}

/// Why a node refuses a link. The texts speak to the refused node: "yours" is its value, "ours" that of the
/// node that refuses.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, Error)]
pub enum Refusal {
    /// No common version.
    #[error("protocol versions {} to {} are yours, {} to {} are ours: none in common", .yours.0, .yours.1, .ours.0, .ours.1)]
    Version {
        /// Oldest and newest version of the refused node.
        yours: (u16, u16),
        /// Oldest and newest version of the refusing node.
        ours: (u16, u16),
    },
    /// Each side chooses the newest version that both speak. A node that accepts with another one would
    /// misread the frames that it gets.
    #[error("you accept with protocol version {yours}, the newest in common is {ours}")]
    Accepted {
        /// The version in the refused node's accept.
        yours: u16,
        /// The version in the refusing node's accept.
        ours: u16,
    },
    /// The nodes belong to two clusters.
    #[error("your cluster is named {yours:?}, ours {ours:?}")]
    Cluster {
        /// The refused node's cluster.
        yours: String,
        /// The refusing node's cluster.
        ours: String,
    },
    /// The clusters have different numbers of slots.
    #[error("your cluster has slots = {yours}, ours has slots = {ours}")]
    Slots {
        /// The refused node's number.
        yours: u16,
        /// The refusing node's number.
        ours: u16,
    },
    /// The nodes are set to different numbers of copies. Only a node of an earlier version says so, on behalf of still
    /// earlier ones in its cluster that take only their own number.
    #[error(
        "your node has copies = {yours}, ours has copies = {ours}, and some nodes are of a version that takes only its own number: give your node the same one, and change it when all nodes are upgraded"
    )]
    Copies {
        /// The refused node's number.
        yours: u8,
        /// The refusing node's number.
        ours: u8,
    },
    /// The certificate or the proof doesn't come from our secret.
    #[error("your secret is not ours")]
    Secret,
    /// The certificate is for another node.
    #[error("you say that you are {hello}, your certificate says {certificate}")]
    Identity {
        /// The node that the hello names.
        hello: String,
        /// The node that the certificate names.
        certificate: String,
    },
    /// Another node has this name and answers.
    #[error("node name {} is taken: by {yours}, and by {theirs}, which answers", .holder.name)]
    DuplicateName {
        /// The node that keeps the name.
        holder: NodeId,
        /// Address of the refused node.
        yours: SocketAddr,
        /// Address of the node that keeps the name.
        theirs: SocketAddr,
        /// How long the node that keeps the name has been running, in milliseconds.
        age_ms: u64,
        /// Working links that this node is known to have.
        links: u32,
    },
    /// The two nodes have a working link already.
    #[error("you and I have a working link already")]
    AlreadyLinked,
    /// A node dialled itself.
    #[error("you are {0}, and so am I")]
    #[serde(rename = "Myself")]
    SelfDial(Incarnation),
    /// A reason that this build doesn't know.
    #[error("{0}")]
    Other(String),
}

/// A refusal as it travels. A node that doesn't know the reason shows the text.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Refuse {
    /// The reason as text.
    pub text: String,
    /// The reason.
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
            Self::Slots { yours, ours } => Self::Slots { yours: ours, ours: yours },
            Self::Copies { yours, ours } => Self::Copies { yours: ours, ours: yours },
            other => other,
        }
    }

    /// Encodes it for the close of a link.
    pub fn encode(&self) -> Vec<u8> {
        let refuse = Refuse { text: self.to_string(), reason: self.clone() };
        rmp_serde::to_vec_named(&refuse).unwrap_or_default()
    }

    /// Reads it from the close of a link.
    pub fn decode(reason: &[u8]) -> Self {
        if let Ok(refuse) = msgpack::decode::<Refuse>(reason) {
            return refuse.reason;
        }
        let text = msgpack::decode::<RefuseText>(reason).map(|refuse| refuse.text);
        Self::Other(text.unwrap_or_else(|_| "no reason that could be read".to_owned()))
    }
}

/// Why a control frame could not be read or written.
#[derive(Debug, Error)]
pub enum LinkFrameError {
    /// It isn't a control frame that this build knows.
    #[error("a control frame could not be read: {0}")]
    Decode(#[from] rmp_serde::decode::Error),
    /// A frame of this node can't be encoded.
    #[error("a control frame could not be written: {0}")]
    Encode(#[from] rmp_serde::encode::Error),
}

impl LinkFrame {
    /// The frame as named MessagePack.
    pub fn encode(&self) -> Result<Vec<u8>, LinkFrameError> {
        Ok(rmp_serde::to_vec_named(self)?)
    }

    /// Reads a frame; unknown fields are skipped, unknown kinds are errors that a reader may skip.
    pub fn decode(bytes: &[u8]) -> Result<Self, LinkFrameError> {
        Ok(msgpack::decode(bytes)?)
    }
}

impl fmt::Display for CloseCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Shutdown => "it is leaving",
            Self::Refused => "refused",
            Self::Invalid => "a frame broke a limit or could not be read",
            Self::Replaced => "another link took its place",
            Self::HandshakeTimeout => "no complete hello in time",
            Self::Dead => "the other end is taken for dead",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        Hello {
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
