//! The bridge between applications of GatewayWorker and all other clients. A client with a user has that user's inbox, and
//! a group is a channel of a namespace, in both directions. It asks the cores as a shard of the gateway does, and has no
//! sockets.
//!
//! PHP sends a message for a group to every address, and all nodes bring it to their members at once. One of those that
//! get it from PHP also publishes it, with a mark. Members of the group get no publication with that mark.
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::SocketAddrV4;
use std::sync::Arc;

use bytes::Bytes;

use super::backup::Cluster;
use super::directory::{Directory, MemberChange};
use crate::config::channels::{Channels, Namespace};
use crate::delivery::event::{Event, Recover, Reply, Request, RequestId, RequestKind, ShardId};
use crate::gateway::{AdmissionControl, Cause};
use crate::mailbox::{Busy, EngineSender, ShardReceiver};
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::{ClientId, NodeId};
use crate::protocol::message::{ClientInfo, Message};
use crate::protocol::time::WallClock;

mod describe;
mod publish;
#[cfg(test)]
mod tests;
pub(super) mod text;

pub(super) use publish::PublishError;

/// Subscriptions that may wait for an answer. The gateway's clients need room in the cores, too.
const IN_FLIGHT_MAX: usize = 1024;
/// The tag that marks a publication of PHP, and its value.
const ORIGIN_TAG: (&str, &str) = ("from", "gatewayworker");

/// The settings.
#[derive(Debug, Clone)]
pub struct BridgeConfig {
    /// The namespace whose channels are groups.
    pub namespace: String,
    /// The options of all channels.
    pub channels: Channels,
    /// Longest text of a publication.
    pub message_bytes_max: usize,
}

/// The way to the cores, as a shard of the gateway has it.
#[derive(Debug)]
pub struct BridgeContext {
    /// The shard's own number.
    pub shard: ShardId,
    /// Takes questions.
    pub state_machines: EngineSender,
    /// Brings answers and publications.
    pub mailbox: ShardReceiver,
    /// This node.
    pub node: NodeId,
    /// For display.
    pub wall_clock: WallClock,
    /// The first settings.
    pub config: BridgeConfig,
}

/// A client that is to have a channel, or had it.
type Subscription = (Channel, u32);

/// See the module.
pub(super) struct Bridge {
    shard: ShardId,
    state_machines: EngineSender,
    admission: AdmissionControl,
    node: NodeId,
    /// Where workers reach this node.
    address: SocketAddrV4,
    wall_clock: WallClock,
    config: BridgeConfig,
    /// The nodes to which PHP sends.
    cluster: Cluster,
    /// The beginning of the ids of all clients here.
    id_prefix: u128,
    /// The clients that are to have each channel, and whether the cores have heard of it.
    subscriptions: HashMap<Channel, BTreeMap<u32, bool>>,
    /// Seats of which the cores must hear: they are there now, or no more.
    dirty: BTreeSet<Subscription>,
    /// Seats that the cores have refused for now.
    rejected: BTreeSet<Subscription>,
    in_flight: HashMap<u64, Subscription>,
    last_request: u64,
    /// Answers to the cores, for which they had no room.
    unsent_replies: VecDeque<Event>,
}

impl Bridge {
    /// `address`: where workers reach this node. `admission`: logs and counts what other clients miss.
    pub(super) fn new(
        context: BridgeContext,
        address: SocketAddrV4,
        admission: AdmissionControl,
    ) -> (Self, ShardReceiver) {
        let BridgeContext { shard, state_machines, mailbox, node, wall_clock, config } = context;
        // An id ends with the one that PHP knows. What comes before it tells the starts of a node apart.
        let random_bits = u128::from(rand::random::<u64>() >> 16) << 80;
        let address_bits =
            u128::from(address.ip().to_bits()) << 48 | u128::from(address.port()) << 32;
        let bridge = Self {
            shard,
            state_machines,
            admission,
            node,
            address,
            wall_clock,
            config,
            cluster: Cluster::default(),
            id_prefix: random_bits | address_bits,
            subscriptions: HashMap::new(),
            dirty: BTreeSet::new(),
            rejected: BTreeSet::new(),
            in_flight: HashMap::new(),
            last_request: 0,
            unsent_replies: VecDeque::new(),
        };
        (bridge, mailbox)
    }

    /// Goes by other settings.
    pub(super) fn set_config(&mut self, config: BridgeConfig) {
        self.config = config;
    }

    pub(super) fn set_cluster(&mut self, cluster: Cluster) {
        self.cluster = cluster;
    }

    /// Whether it is this node that publishes what PHP sends for a channel.
    pub(super) fn is_publisher(&self, channel: &Channel) -> bool {
        self.cluster.publisher(channel) == Some(self.address)
    }

    /// The id by which the cores and the server API know a client.
    fn client_id(&self, client: u32) -> ClientId {
        ClientId(self.id_prefix | u128::from(client))
    }

    /// The channel of a group.
    pub(super) fn group_channel(&self, group: &[u8]) -> Option<Channel> {
        let group = std::str::from_utf8(group).ok()?;
        Channel::parse(&format!("{}:{group}", self.config.namespace)).ok()
    }

    /// Follows what has changed in the directory.
    pub(super) fn apply_changes(&mut self, directory: &mut Directory) {
        let [users, groups] = directory.take_member_changes();
        for MemberChange { client, name, added } in groups {
            self.set_subscribed(self.group_channel(&name), client, added);
        }
        for MemberChange { client, name, added } in users {
            self.set_subscribed(inbox(&name), client, added);
            self.refresh_presence(directory, client);
        }
        self.flush(directory);
    }

    fn set_subscribed(&mut self, channel: Option<Channel>, client: u32, added: bool) {
        // Other names have no channel, and publishers to them are told so.
        let Some(channel) = channel else { return };
        let subscription = (channel.clone(), client);
        if added {
            // The cores may not have heard yet that an earlier seat is gone.
            let synced = self.dirty.contains(&subscription);
            self.subscriptions.entry(channel).or_default().insert(client, synced);
            self.dirty.insert(subscription);
            return;
        }
        let Some(clients) = self.subscriptions.get_mut(&channel) else { return };
        let synced = clients.remove(&client);
        if clients.is_empty() {
            self.subscriptions.remove(&channel);
        }
        match synced {
            Some(true) => self.dirty.insert(subscription),
            _ => self.dirty.remove(&subscription),
        };
    }

    /// Where others see who is in a room, they must see the client's present user.
    fn refresh_presence(&mut self, directory: &Directory, client: u32) {
        let exposed = self
            .config
            .channels
            .namespaces
            .get(&self.config.namespace)
            .is_some_and(exposes_members);
        if exposed {
            let channels = directory.groups(client).filter_map(|group| self.group_channel(group));
            let subscriptions: Vec<Subscription> =
                channels.map(|channel| (channel, client)).collect();
            self.dirty.extend(subscriptions);
        }
    }

    /// Tells the cores what they must hear, as far as they have room.
    pub(super) fn flush(&mut self, directory: &Directory) {
        self.flush_replies();
        while self.unsent_replies.is_empty()
            && self.in_flight.len() < IN_FLIGHT_MAX
            && let Some(subscription) = self.dirty.pop_first()
        {
            if self.sync_subscription(&subscription, directory).is_err() {
                self.dirty.insert(subscription);
                return;
            }
        }
    }

    fn sync_subscription(
        &mut self,
        subscription: &Subscription,
        directory: &Directory,
    ) -> Result<(), Busy> {
        let (channel, client) = (&subscription.0, subscription.1);
        let is_subscribed =
            self.subscriptions.get(channel).is_some_and(|it| it.contains_key(&client));
        if !is_subscribed {
            let kind = RequestKind::Unsubscribe { client: self.client_id(client) };
            return self.try_send(0, channel, ChannelOptions::default(), kind);
        }
        let Some(namespace) = self.config.channels.of(channel) else {
            self.rejected.insert(subscription.clone());
            return Ok(());
        };
        let info = exposes_members(namespace).then(|| ClientInfo {
            user: directory.user(client).map_or("".into(), |user| lossy(user)),
            client: self.client_id(client),
            conn_info: Bytes::new(),
            chan_info: Bytes::new(),
        });
        let kind =
            RequestKind::Subscribe { client: self.client_id(client), info, recover: Recover::No };
        let request_number = self.last_request + 1;
        self.try_send(request_number, channel, namespace.options(), kind)?;
        self.last_request = request_number;
        self.in_flight.insert(request_number, subscription.clone());
        if let Some(synced) = self.subscriptions.get_mut(channel).and_then(|it| it.get_mut(&client))
        {
            *synced = true;
        }
        Ok(())
    }

    fn try_send(
        &self,
        request_number: u64,
        channel: &Channel,
        options: ChannelOptions,
        kind: RequestKind,
    ) -> Result<(), Busy> {
        self.state_machines.try_push(self.request(request_number, channel.clone(), options, kind))
    }

    fn request(
        &self,
        request_number: u64,
        channel: Channel,
        options: ChannelOptions,
        kind: RequestKind,
    ) -> Event {
        let id = RequestId { shard: self.shard, number: request_number };
        Event::Request(Request { id, channel, options, kind })
    }

    /// Tells the cores something that they must not miss.
    pub(super) fn send_reply(&mut self, channel: Channel, kind: RequestKind) {
        self.unsent_replies.push_back(self.request(0, channel, ChannelOptions::default(), kind));
        self.flush_replies();
    }

    fn flush_replies(&mut self) {
        while let Some(Event::Request(request)) = self.unsent_replies.front() {
            if self.state_machines.try_push(Event::Request(request.clone())).is_err() {
                return;
            }
            self.unsent_replies.pop_front();
        }
    }

    /// Takes an answer of the cores. Returns why a message couldn't be published.
    pub(super) fn handle_reply(&mut self, request_number: u64, reply: &Reply) -> Option<ErrorCode> {
        let Reply::Failed(code) = reply else {
            self.in_flight.remove(&request_number);
            return None;
        };
        let Some(subscription) = self.in_flight.remove(&request_number) else { return Some(*code) };
        self.rejected.insert(subscription);
        None
    }

    /// Asks again for what the cores have refused. To be called now and then.
    pub(super) fn retry_rejected(&mut self, directory: &Directory) {
        // The cores have heard of the clients that have gone meanwhile.
        let rejected = std::mem::take(&mut self.rejected).into_iter();
        self.dirty.extend(rejected.filter(|(channel, client)| {
            self.subscriptions.get(channel).is_some_and(|clients| clients.contains_key(client))
        }));
        self.flush(directory);
    }

    /// The clients that have a channel.
    pub(super) fn subscribers(&self, channel: &Channel) -> Vec<u32> {
        self.subscriptions.get(channel).into_iter().flat_map(BTreeMap::keys).copied().collect()
    }

    /// The cores have ended all subscriptions to a channel, because they can't continue it.
    pub(super) fn resubscribe(&mut self, channel: &Channel) {
        self.dirty
            .extend(self.subscribers(channel).into_iter().map(|client| (channel.clone(), client)));
    }

    /// Messages of the cores were lost, and nobody knows which.
    pub(super) fn resubscribe_all(&mut self) {
        let reason = "this node is too busy: clients of GatewayWorker miss publications of others";
        self.admission.record_refusal(Cause::Busy, || reason.to_owned());
        self.in_flight.clear();
        let subscriptions = self.subscriptions.iter();
        self.dirty.extend(subscriptions.flat_map(|(channel, clients)| {
            clients.keys().map(|client| (channel.clone(), *client))
        }));
    }
}

/// The inbox of a user; `None` if the name can't have one.
pub(super) fn inbox(user: &[u8]) -> Option<Channel> {
    Channel::inbox(std::str::from_utf8(user).ok()?).ok()
}

/// Whether PHP has sent the message to the members of the group already.
pub(super) fn is_from_php(message: &Message) -> bool {
    message.tags.get(ORIGIN_TAG.0).is_some_and(|from| from == ORIGIN_TAG.1)
}

fn exposes_members(namespace: &Namespace) -> bool {
    namespace.presence || namespace.join_leave
}

fn lossy(name: &[u8]) -> Arc<str> {
    String::from_utf8_lossy(name).into()
}
