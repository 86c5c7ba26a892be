//! Everything that a shard gets from the gateway: its parts, clients, and orders.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::delivery::event::ShardId;
use crate::gateway::attendance::Attendee;
use crate::gateway::bookmark::Bookmark;
use crate::gateway::dialect::Introduction;
use crate::gateway::laggards::Looked;
use crate::gateway::limits::Allowance;
use crate::gateway::loads::Load;
use crate::gateway::moves::Moves;
use crate::gateway::places::ConnectionPlace;
use crate::gateway::post::{PostedCommands, Receipt};
use crate::gateway::rules::Rules;
use crate::gateway::stats::GatewayStats;
use crate::gateway::wire::Wire;
use crate::hooks::ClientHeaders;
use crate::mailbox::{CoreSender, ShardReceiver};
use crate::protocol::channel::Channel;
use crate::protocol::ids::Incarnation;

/// A connection on its way from its handshake to a shard.
#[derive(Debug)]
pub(in crate::gateway) struct Accepted<T> {
    pub(in crate::gateway) transport: T,
    /// Bytes that the client sent right behind its request.
    pub(in crate::gateway) early: Vec<u8>,
    pub(in crate::gateway) arrival: Arrival,
}

/// A client that was let in.
#[derive(Debug)]
pub(in crate::gateway) struct Arrival {
    pub(in crate::gateway) wire: Wire,
    /// The commands that its request brought; empty if they come over the socket.
    pub(in crate::gateway) commands: Bytes,
    pub(in crate::gateway) query_user: Option<Box<str>>,
    /// Whether pings are frames of WebSocket instead of messages of the protocol.
    pub(in crate::gateway) frame_pings: bool,
    pub(in crate::gateway) place: ConnectionPlace,
    /// The client's limits, for its session.
    pub(in crate::gateway) allowance: Allowance,
    /// The headers of its request that backends get.
    pub(in crate::gateway) headers: Option<Box<ClientHeaders>>,
    /// Set for an `EventSource`.
    pub(in crate::gateway) bookmark: Option<Box<Bookmark>>,
    /// Set if the client speaks another protocol.
    pub(in crate::gateway) introduction: Option<Box<Introduction>>,
}

impl Arrival {
    /// A client whose request has brought nothing further.
    pub(in crate::gateway) fn new(
        wire: Wire,
        place: ConnectionPlace,
        allowance: Allowance,
    ) -> Self {
        Self {
            wire,
            commands: Bytes::new(),
            query_user: None,
            frame_pings: false,
            place,
            allowance,
            headers: None,
            bookmark: None,
            introduction: None,
        }
    }
}

/// An order of the gateway to a shard.
pub(in crate::gateway) enum ShardOrder<T> {
    Accept(Accepted<T>),
    /// Hand these commands to their connection.
    Take(PostedCommands, Receipt),
    /// Tell which clients read slowly, among the connections from this place on.
    Search(usize, oneshot::Sender<Looked>),
    /// List some subscribers of this channel.
    List(Channel, oneshot::Sender<Vec<Attendee>>),
    /// Go by these rules from now on.
    Follow(Arc<Rules>),
    /// Close all connections, spread evenly over this time.
    Drain(Duration),
    /// End now.
    Stop,
}

/// The parts of a shard, before it runs on its thread.
pub(in crate::gateway) struct ShardSeed<T> {
    pub(in crate::gateway) id: ShardId,
    /// This node.
    pub(in crate::gateway) here: Incarnation,
    pub(in crate::gateway) rules: Arc<Rules>,
    pub(in crate::gateway) stats: Arc<GatewayStats>,
    pub(in crate::gateway) core: CoreSender,
    pub(in crate::gateway) mailbox: ShardReceiver,
    pub(in crate::gateway) orders: mpsc::Receiver<ShardOrder<T>>,
    pub(in crate::gateway) load: Arc<Load>,
    pub(in crate::gateway) moves: Arc<Moves>,
}
