//! The routing of `sendToUid` and `isUidOnline` between peer gateways, without sockets and PHP. The simulations run it.
use std::net::SocketAddrV4;

use bytes::Bytes;
use tokio::time::Instant;

use super::client_ids::IdAllocator;
use super::{PeerGateways, PeerMessage};
use crate::directory::Directory;
use crate::envelope::Envelope;
use crate::frame::{Frame, php_frame};
use crate::request::{ClientChange, PhpQuery, PhpRequest};
use crate::roster::Roster;
use orbweb_protocol::ids::Incarnation;

/// The code of GatewayWorker's `CMD_SEND_TO_UID`.
const SEND_TO_UID: u8 = 14;

/// The clients and the peer gateways of one node.
#[derive(Debug)]
pub struct UserRouting {
    peers: PeerGateways,
    directory: Directory,
}

impl UserRouting {
    /// The node takes its client IDs from `block`, not from a random one.
    pub fn new(node: Incarnation, block: u16) -> Self {
        let peers =
            PeerGateways { ids: IdAllocator::starting_at(block), ..PeerGateways::new(node) };
        Self { peers, directory: Directory::default() }
    }

    /// Call it whenever the roster has changed. `address` is where workers reach this node.
    pub fn set_roster(&mut self, roster: &Roster, address: SocketAddrV4, now: Instant) {
        self.peers.set_roster(roster, address, &mut self.directory, now);
    }

    /// Adds a client of a user, and returns its ID.
    pub fn connect(&mut self, user: &str) -> u32 {
        let id = self.peers.allocate_id();
        self.directory.add(id);
        self.directory.change(id, ClientChange::BindUser(user.as_bytes())).expect("a valid uid");
        id
    }

    /// Removes a client, and frees its ID.
    pub fn disconnect(&mut self, client: u32) {
        self.directory.remove(client);
        self.peers.release_id(client);
    }

    /// Queues a message for the peers that may have clients of a user.
    pub fn send_to_user(&mut self, user: &str, message: &[u8]) {
        let frame =
            Bytes::from(php_frame(SEND_TO_UID, 0, 1, format!("[{user:?}]").as_bytes(), message));
        let parsed = Frame::parse(&frame).expect("a valid frame");
        let request = PhpRequest::parse(&parsed).expect("a valid command");
        self.peers.forward_command(&request, &frame);
    }

    /// The peers that `isUidOnline` would ask.
    pub fn queried_peers(&self, user: &str) -> Vec<Incarnation> {
        self.peers.query_targets(&PhpQuery::ClientsOfUser(user.as_bytes())).into_vec()
    }

    /// The encoded packets that are due, each with its receiver.
    pub fn due_packets(&mut self, now: Instant) -> Vec<(Incarnation, Bytes)> {
        self.peers.sync_names(&mut self.directory);
        let packets = self.peers.due_packets(now, |_| false).into_iter();
        packets.map(|(to, packet)| (to, Envelope::Packet(packet).encode())).collect()
    }

    /// Handles a packet, and returns the messages that local clients get.
    pub fn handle_packet(
        &mut self,
        from: Incarnation,
        packet: &[u8],
        now: Instant,
    ) -> Vec<(u32, Bytes)> {
        let Ok(Envelope::Packet(packet)) = Envelope::decode(packet) else { panic!("not a packet") };
        let mut deliveries = Vec::new();
        for message in self.peers.handle_packet(from, packet, now).messages {
            if let PeerMessage::Command(frame) = &message
                && let Ok(parsed) = Frame::parse(frame)
                && let Ok(PhpRequest::Send(recipients, message)) = PhpRequest::parse(&parsed)
            {
                let clients = self.directory.recipients(&recipients).into_iter();
                deliveries.extend(clients.map(|client| (client, frame.slice_ref(message.body))));
            }
        }
        deliveries
    }
}
