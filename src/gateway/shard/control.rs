//! Everything that a shard gets from the gateway: its parts, clients, and orders.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::delivery::event::ShardId;
use crate::gateway::dialect::DialectHandshake;
use crate::gateway::emulation::{AckCallback, ForwardedCommands};
use crate::gateway::limits::ConnectionQuota;
use crate::gateway::permits::ConnectionPermit;
use crate::gateway::rebalance::Rebalancer;
use crate::gateway::rules::Rules;
use crate::gateway::shard_load::ShardLoad;
use crate::gateway::slow_consumers::ScanPage;
use crate::gateway::sse_cursor::SseCursor;
use crate::gateway::stats::GatewayStats;
use crate::gateway::subscriber_list::SubscriberInfo;
use crate::gateway::wire::WireFormat;
use crate::hooks::ClientHeaders;
use crate::mailbox::{EngineSender, ShardReceiver};
use crate::protocol::channel::Channel;
use crate::protocol::ids::Incarnation;

/// A connection on its way from its handshake to a shard.
#[derive(Debug)]
pub(in crate::gateway) struct Accepted<T> {
    pub(in crate::gateway) transport: T,
    /// Bytes that the client sent right behind its request.
    pub(in crate::gateway) early_data: Vec<u8>,
    pub(in crate::gateway) setup: ClientSetup,
}

/// A client that was let in.
#[derive(Debug)]
pub(in crate::gateway) struct ClientSetup {
    pub(in crate::gateway) wire: WireFormat,
    /// The commands that its request brought; empty if they come over the socket.
    pub(in crate::gateway) commands: Bytes,
    pub(in crate::gateway) query_user: Option<Box<str>>,
    /// Whether pings are frames of WebSocket instead of messages of the protocol.
    pub(in crate::gateway) frame_pings: bool,
    pub(in crate::gateway) permit: ConnectionPermit,
    /// The client's limits, for its session.
    pub(in crate::gateway) quota: ConnectionQuota,
    /// The headers of its request that backends get.
    pub(in crate::gateway) headers: Option<Box<ClientHeaders>>,
    /// Set for an `EventSource`.
    pub(in crate::gateway) sse_cursor: Option<Box<SseCursor>>,
    /// Set if the client speaks another protocol.
    pub(in crate::gateway) dialect_handshake: Option<Box<DialectHandshake>>,
}

impl ClientSetup {
    /// A client whose request has brought nothing further.
    pub(in crate::gateway) fn new(
        wire: WireFormat,
        permit: ConnectionPermit,
        quota: ConnectionQuota,
    ) -> Self {
        Self {
            wire,
            commands: Bytes::new(),
            query_user: None,
            frame_pings: false,
            permit,
            quota,
            headers: None,
            sse_cursor: None,
            dialect_handshake: None,
        }
    }
}

/// An order of the gateway to a shard.
pub(in crate::gateway) enum ShardCommand<T> {
    Accept(Accepted<T>),
    /// Hand these commands to their connection.
    Forward(ForwardedCommands, AckCallback),
    /// Tell which clients read slowly, among the connections from this place on.
    FindSlowConsumers(usize, oneshot::Sender<ScanPage>),
    /// List some subscribers of this channel.
    ListSubscribers(Channel, oneshot::Sender<Vec<SubscriberInfo>>),
    /// Go by these rules from now on.
    Reload(Arc<Rules>),
    /// Close all connections, spread evenly over this time.
    Drain(Duration),
    /// End now.
    Stop,
}

/// The parts of a shard, before it runs on its thread.
pub(in crate::gateway) struct ShardParts<T> {
    pub(in crate::gateway) id: ShardId,
    /// This node.
    pub(in crate::gateway) incarnation: Incarnation,
    pub(in crate::gateway) rules: Arc<Rules>,
    pub(in crate::gateway) stats: Arc<GatewayStats>,
    pub(in crate::gateway) state_machines: EngineSender,
    pub(in crate::gateway) mailbox: ShardReceiver,
    pub(in crate::gateway) commands: mpsc::Receiver<ShardCommand<T>>,
    pub(in crate::gateway) load: Arc<ShardLoad>,
    pub(in crate::gateway) migrations: Arc<Rebalancer>,
}
