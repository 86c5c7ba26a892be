//! The gateway's interface to a shard: its dependencies, accepted connections, and control commands.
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

/// A connection that has completed its handshake and is being passed to a shard.
#[derive(Debug)]
pub(in crate::gateway) struct Accepted<T> {
    pub(in crate::gateway) transport: T,
    /// Bytes that the client sent immediately after its request.
    pub(in crate::gateway) early_data: Vec<u8>,
    pub(in crate::gateway) setup: ClientSetup,
}

/// The parameters of an admitted client, from its handshake.
#[derive(Debug)]
pub(in crate::gateway) struct ClientSetup {
    pub(in crate::gateway) wire: WireFormat,
    /// The commands in the HTTP request; empty if they arrive over the socket.
    pub(in crate::gateway) commands: Bytes,
    pub(in crate::gateway) query_user: Option<Box<str>>,
    /// Whether pings are WebSocket frames instead of protocol messages.
    pub(in crate::gateway) frame_pings: bool,
    pub(in crate::gateway) permit: ConnectionPermit,
    /// The client's limits, for its session.
    pub(in crate::gateway) quota: ConnectionQuota,
    /// The request headers to forward to backends.
    pub(in crate::gateway) headers: Option<Box<ClientHeaders>>,
    /// Set for an `EventSource`.
    pub(in crate::gateway) sse_cursor: Option<Box<SseCursor>>,
    /// Set if the client uses another protocol.
    pub(in crate::gateway) dialect_handshake: Option<Box<DialectHandshake>>,
}

impl ClientSetup {
    /// Creates the setup for a request without optional parameters.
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

/// A command from the gateway to a shard.
pub(in crate::gateway) enum ShardCommand<T> {
    Accept(Accepted<T>),
    /// Pass these forwarded commands to their connection.
    Forward(ForwardedCommands, AckCallback),
    /// Scan for slow consumers, starting at this slab index.
    FindSlowConsumers(usize, oneshot::Sender<ScanPage>),
    /// List some subscribers of this channel.
    ListSubscribers(Channel, oneshot::Sender<Vec<SubscriberInfo>>),
    /// Apply this reloaded configuration.
    Reload(Arc<Rules>),
    /// Close all connections, spread evenly over this time.
    Drain(Duration),
    /// Stop immediately.
    Stop,
}

/// The dependencies of a shard, before it runs on its thread.
pub(in crate::gateway) struct ShardParts<T> {
    pub(in crate::gateway) id: ShardId,
    /// This node's incarnation.
    pub(in crate::gateway) incarnation: Incarnation,
    pub(in crate::gateway) rules: Arc<Rules>,
    pub(in crate::gateway) stats: Arc<GatewayStats>,
    pub(in crate::gateway) state_machines: EngineSender,
    pub(in crate::gateway) mailbox: ShardReceiver,
    pub(in crate::gateway) commands: mpsc::Receiver<ShardCommand<T>>,
    pub(in crate::gateway) load: Arc<ShardLoad>,
    pub(in crate::gateway) migrations: Arc<Rebalancer>,
}
