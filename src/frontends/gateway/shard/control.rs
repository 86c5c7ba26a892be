//! The gateway's interface to a shard: its dependencies, accepted connections, and control commands.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::dialect::DialectHandshake;
use crate::emulation::{AckCallback, ForwardedCommands};
use crate::limits::ConnectionQuota;
use crate::permits::ConnectionPermit;
use crate::rebalance::Rebalancer;
use crate::rules::Rules;
use crate::shard_load::ShardLoad;
use crate::slow_consumers::ScanPage;
use crate::sse_cursor::SseCursor;
use crate::stats::GatewayStats;
use crate::subscriber_list::SubscriberInfo;
use crate::wire::WireFormat;
use orbweb_client::mailbox::{EngineSender, ShardReceiver};
use orbweb_delivery::event::ShardId;
use orbweb_hooks::ClientHeaders;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Incarnation;

/// A connection that has completed its handshake and is being passed to a shard.
#[derive(Debug)]
pub(crate) struct Accepted<T> {
    pub(crate) transport: T,
    /// Bytes that the client sent immediately after its request.
    pub(crate) early_data: Vec<u8>,
    pub(crate) setup: ClientSetup,
}

/// The parameters of an admitted client, from its handshake.
#[derive(Debug)]
pub(crate) struct ClientSetup {
    pub(crate) wire: WireFormat,
    /// The commands in the HTTP request; empty if they arrive over the socket.
    pub(crate) commands: Bytes,
    pub(crate) query_user: Option<Box<str>>,
    /// Whether pings are WebSocket frames instead of protocol messages.
    pub(crate) frame_pings: bool,
    pub(crate) permit: ConnectionPermit,
    /// The client's limits, for its session.
    pub(crate) quota: ConnectionQuota,
    /// The request headers to forward to backends.
    pub(crate) headers: Option<Box<ClientHeaders>>,
    /// Set for an `EventSource`.
    pub(crate) sse_cursor: Option<Box<SseCursor>>,
    /// Set if the client uses another protocol.
    pub(crate) dialect_handshake: Option<Box<DialectHandshake>>,
}

impl ClientSetup {
    /// Creates the setup for a request without optional parameters.
    pub(crate) fn new(wire: WireFormat, permit: ConnectionPermit, quota: ConnectionQuota) -> Self {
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
pub(crate) enum ShardCommand<T> {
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
pub(crate) struct ShardParts<T> {
    pub(crate) id: ShardId,
    /// This node's incarnation.
    pub(crate) incarnation: Incarnation,
    pub(crate) rules: Arc<Rules>,
    pub(crate) stats: Arc<GatewayStats>,
    pub(crate) state_machines: EngineSender,
    pub(crate) mailbox: ShardReceiver,
    pub(crate) commands: mpsc::Receiver<ShardCommand<T>>,
    pub(crate) load: Arc<ShardLoad>,
    pub(crate) migrations: Arc<Rebalancer>,
}
