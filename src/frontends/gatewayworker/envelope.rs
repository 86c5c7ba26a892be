//! The messages between nodes that serve GatewayWorker applications, encoded as MessagePack.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::backup::{BackupUpdate, ReportMessage};
use super::peer_gateways::PeerPacket;
use super::resume::{ResumeRequest, ResumeResponse};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::msgpack;

/// Sends envelopes to other nodes. They may be lost.
pub trait NodeTransport: Send + Sync {
    /// Never blocks. Returns whether the envelope was sent.
    fn send(&self, to: Incarnation, envelope: Bytes) -> bool;

    /// Whether this node reaches enough others to read inboxes.
    fn is_serving(&self) -> bool;
}

/// A message to another node. The sender of a request chooses `request_id`, and the response repeats it.
/// The `rename`s are the names on the wire, which must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Envelope {
    /// A packet of the reliable channel between peer gateways.
    #[serde(rename = "Words")]
    Packet(PeerPacket),
    /// A node's update to its backup node. The response says whether it was stored.
    #[serde(rename = "Report")]
    Update {
        request_id: u64,
        update: BackupUpdate,
    },
    /// Requests a vote on whether the sender may send `onClose` for the clients of a dead node. `generation` is that of
    /// the node's last update to the sender.
    Died {
        request_id: u64,
        node: Incarnation,
        generation: u64,
    },
    /// The response to a request: whether the update was stored, or the vote granted.
    #[serde(rename = "Answer")]
    Response {
        request_id: u64,
        accepted: bool,
    },
    CloseReport(ReportMessage),
    ResumeRequest {
        request_id: u64,
        request: ResumeRequest,
    },
    ResumeResponse {
        request_id: u64,
        response: ResumeResponse,
    },
}

impl Envelope {
    pub(super) fn encode(&self) -> Bytes {
        rmp_serde::to_vec(self).expect("numbers, addresses and bytes always serialize").into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let describe = |error| format!("can't decode a message from another node: {error}");
        msgpack::decode(bytes).map_err(describe)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn envelopes_round_trip() {
        let node = "10.0.0.1:1236".parse().expect("an address");
        let (removed, updated) = (vec![7], Vec::new());
        let update = BackupUpdate {
            node_address: node,
            generation: 1,
            reset: true,
            complete: false,
            removed,
            updated,
            checkpoints: Vec::new(),
        };
        for envelope in [
            Envelope::Update { request_id: 1, update },
            Envelope::Died { request_id: 2, node: Incarnation(9), generation: 7 },
            Envelope::Response { request_id: 2, accepted: true },
            Envelope::CloseReport(ReportMessage::Reported(Incarnation(9), vec![7])),
        ] {
            assert_eq!(Envelope::decode(&envelope.encode()).expect("an envelope"), envelope);
        }
        assert!(Envelope::decode(b"noise").is_err());
    }
}
