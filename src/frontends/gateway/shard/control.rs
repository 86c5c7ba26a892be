//! The gateway's interface to a shard: its dependencies, accepted connections, and control commands.
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use crate::connection::ClientSetup;
use crate::forwarding::{AckCallback, ForwardedCommands};
use crate::rebalance::Rebalancer;
use crate::rules::Rules;
use crate::shard_load::ShardLoad;
use crate::slow_consumers::ScanPage;
use crate::stats::GatewayStats;
use crate::subscriber_list::SubscriberInfo;
use orbweb_client::mailbox::{EngineSender, ShardReceiver};
use orbweb_delivery::event::ShardId;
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
    pub(crate) engine: EngineSender,
    pub(crate) mailbox: ShardReceiver,
    pub(crate) commands: mpsc::Receiver<ShardCommand<T>>,
    pub(crate) load: Arc<ShardLoad>,
    pub(crate) rebalancer: Arc<Rebalancer>,
}
