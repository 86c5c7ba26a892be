//! The bridge between GatewayWorker applications and all other clients. A client with a user subscribes to that user's
//! inbox, and a group is a channel of one namespace, in both directions. The bridge sends requests to the state
//! machines like a gateway shard, and does no I/O.
//!
//! PHP sends a group message to every address, and each node delivers it to its members at once. One of the nodes that
//! get it from PHP also publishes it, with an origin tag. Group members don't get publications with that tag.
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::SocketAddrV4;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::backup::Cluster;
use super::directory::{Directory, MemberChange};
use super::inbox_reader::{InboxReader, ReaderRequest};
use orbweb_client::mailbox::{Busy, EngineSender, ShardReceiver};
use orbweb_config::channels::{Channels, Namespace};
use orbweb_delivery::event::{Event, Recover, Reply, Request, RequestId, RequestKind, ShardId};
use orbweb_gateway::{AdmissionControl, Cause};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{ClientId, NodeId};
use orbweb_protocol::message::{ClientInfo, Message};
use orbweb_protocol::time::WallClock;

mod describe;
mod inboxes;
mod publish;
mod takeover;
#[cfg(test)]
mod tests;
pub(super) mod text;

pub(super) use publish::PublishError;
use takeover::Takeover;

/// Maximum number of subscribe requests in flight. The gateway's clients need capacity in the state machines, too.
const IN_FLIGHT_MAX: usize = 1024;
/// The key and value of the tag that marks a publication from PHP.
const ORIGIN_TAG: (&str, &str) = ("from", "gatewayworker");

/// Settings of the bridge.
#[derive(Debug, Clone)]
pub struct BridgeConfig {
    /// The namespace whose channels are groups; `None` bridges only users.
    pub namespace: Option<String>,
    /// The options of all channels.
    pub channels: Channels,
    /// Maximum size of a publication's data.
    pub message_bytes_max: usize,
}

/// The handles that the bridge needs to act as a gateway shard.
#[derive(Debug)]
pub struct BridgeContext {
    /// The bridge's shard ID.
    pub shard: ShardId,
    /// Sends requests to the state machines.
    pub state_machines: EngineSender,
    /// Receives replies and publications.
    pub mailbox: ShardReceiver,
    /// The node on which the bridge runs.
    pub node: NodeId,
    /// The clock for timestamps, which are only displayed.
    pub wall_clock: WallClock,
    /// Whether clients may get the messages for their uids from their inboxes.
    pub stores_messages: bool,
    /// The initial settings.
    pub config: BridgeConfig,
}

/// A channel, and a client that is to be subscribed to it or unsubscribed from it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Subscription {
    channel: Channel,
    client: u32,
}

/// Mirrors the users and groups of local clients as channel subscriptions, and publishes messages from PHP.
pub(super) struct Bridge {
    shard: ShardId,
    state_machines: EngineSender,
    admission: AdmissionControl,
    node: NodeId,
    /// Where workers reach this node.
    address: SocketAddrV4,
    wall_clock: WallClock,
    config: BridgeConfig,
    stores_messages: bool,
    /// The nodes to which PHP sends.
    cluster: Cluster,
    takeover: Takeover,
    /// The common prefix of the cluster-wide IDs of all local clients.
    id_prefix: u128,
    /// The subscribers of each channel, and for each whether the state machines know of it.
    subscriptions: HashMap<Channel, BTreeMap<u32, bool>>,
    /// Subscriptions that were added or removed, and that the state machines must still learn of.
    dirty: BTreeSet<Subscription>,
    /// Subscriptions that the state machines have rejected, and that will be retried.
    rejected: BTreeSet<Subscription>,
    in_flight: HashMap<u64, Subscription>,
    /// The reader of each client with a user, if messages are stored.
    pub(super) readers: HashMap<u32, InboxReader>,
    /// The clients whose readers have work, now or at the next poll.
    pub(super) active_readers: BTreeSet<u32>,
    /// The client and the kind of each pending request of a reader.
    reader_requests: HashMap<u64, (u32, ReaderRequest)>,
    /// The callers of [`Bridge::query`], by request number.
    pub(super) queries: HashMap<u64, oneshot::Sender<Reply>>,
    last_request: u64,
    /// Replies, and messages for inboxes, that didn't fit into the queue of the state machines.
    unsent: VecDeque<Event>,
}

impl Bridge {
    /// `address` is where workers reach this node. `admission` logs and counts undelivered messages.
    pub(super) fn new(
        context: BridgeContext,
        address: SocketAddrV4,
        admission: AdmissionControl,
    ) -> (Self, ShardReceiver) {
        let BridgeContext {
            shard,
            state_machines,
            mailbox,
            node,
            wall_clock,
            stores_messages,
            config,
        } = context;
        // A cluster-wide ID ends with PHP's `client_id`. The random bits before it distinguish the incarnations of a
        // node.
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
            stores_messages,
            cluster: Cluster::default(),
            takeover: Takeover::default(),
            id_prefix: random_bits | address_bits,
            subscriptions: HashMap::new(),
            dirty: BTreeSet::new(),
            rejected: BTreeSet::new(),
            in_flight: HashMap::new(),
            readers: HashMap::new(),
            active_readers: BTreeSet::new(),
            reader_requests: HashMap::new(),
            queries: HashMap::new(),
            last_request: 0,
            unsent: VecDeque::new(),
        };
        (bridge, mailbox)
    }

    /// Applies new settings.
    pub(super) fn set_config(&mut self, config: BridgeConfig) {
        self.config = config;
    }

    pub(super) fn set_cluster(&mut self, cluster: Cluster) {
        let previous = std::mem::replace(&mut self.cluster, cluster);
        if self.stores_messages && previous.nodes != self.cluster.nodes {
            for keyed in
                self.takeover.handle_change(previous, &self.cluster, self.address, Instant::now())
            {
                self.store(keyed.inbox, keyed.message, Some(keyed.key));
            }
        }
    }

    /// Whether this node is the one that publishes what PHP sends to a channel.
    pub(super) fn is_publisher(&self, channel: &Channel) -> bool {
        self.cluster.publisher(channel) == Some(self.address)
    }

    /// The cluster-wide ID by which the state machines and the server API know a client.
    fn client_id(&self, client: u32) -> ClientId {
        ClientId(self.id_prefix | u128::from(client))
    }

    /// The channel that a group maps to.
    pub(super) fn group_channel(&self, group: &[u8]) -> Option<Channel> {
        let group = std::str::from_utf8(group).ok()?;
        Channel::parse(&format!("{}:{group}", self.config.namespace.as_ref()?)).ok()
    }

    /// Applies the directory's changes of users and groups to the subscriptions.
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
        // The name isn't a valid channel name. Publishing to it reports an error.
        let Some(channel) = channel else { return };
        let subscription = Subscription { channel: channel.clone(), client };
        if added {
            // The state machines may still have an earlier subscription whose removal wasn't sent yet.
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

    /// Resubscribes a client to its groups if their members are visible, so that others see its current user.
    fn refresh_presence(&mut self, directory: &Directory, client: u32) {
        let namespace = self
            .config
            .namespace
            .as_ref()
            .and_then(|name| self.config.channels.namespaces.get(name));
        let members_visible = namespace.is_some_and(exposes_members);
        if members_visible {
            let channels = directory.groups(client).filter_map(|group| self.group_channel(group));
            let subscriptions: Vec<Subscription> =
                channels.map(|channel| Subscription { channel, client }).collect();
            self.dirty.extend(subscriptions);
        }
    }

    /// Sends pending replies and subscription changes, as far as the queue of the state machines has capacity.
    pub(super) fn flush(&mut self, directory: &Directory) {
        self.flush_unsent();
        while self.unsent.is_empty()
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
        let (channel, client) = (&subscription.channel, subscription.client);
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
            user: directory.user(client).map_or("".into(), |user| to_str_lossy(user)),
            client: self.client_id(client),
            conn_info: Bytes::new(),
            chan_info: Bytes::new(),
        });
        let reader = self.readers.get(&client).filter(|reader| reader.inbox == *channel);
        let has_reader = reader.is_some();
        let recover = reader.map_or(Recover::No, InboxReader::recover);
        let kind = RequestKind::Subscribe { client: self.client_id(client), info, recover };

        let request_number = self.last_request + 1;
        self.try_send(request_number, channel, namespace.options(), kind)?;
        self.last_request = request_number;
        self.in_flight.insert(request_number, subscription.clone());
        if has_reader {
            self.record_reader_request(client, ReaderRequest::Subscribe);
        }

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

    /// Sends the state machines a reply that must not be lost.
    pub(super) fn send_reply(&mut self, channel: Channel, kind: RequestKind) {
        self.unsent.push_back(self.request(0, channel, ChannelOptions::default(), kind));
        self.flush_unsent();
    }

    fn flush_unsent(&mut self) {
        while let Some(Event::Request(request)) = self.unsent.front() {
            if self.state_machines.try_push(Event::Request(request.clone())).is_err() {
                return;
            }
            self.unsent.pop_front();
        }
    }

    /// Handles a reply of the state machines. Returns the error code if a publish request failed.
    pub(super) fn handle_reply(&mut self, request_number: u64, reply: &Reply) -> Option<ErrorCode> {
        let Reply::Failed(code) = reply else {
            self.in_flight.remove(&request_number);
            return None;
        };
        let Some(subscription) = self.in_flight.remove(&request_number) else { return Some(*code) };
        self.rejected.insert(subscription);
        None
    }

    /// Retries the rejected subscriptions. Call it periodically.
    pub(super) fn retry_rejected(&mut self, directory: &Directory) {
        self.takeover.expire(Instant::now());

        // The state machines already know of the clients that have left in the meantime.
        let rejected = std::mem::take(&mut self.rejected).into_iter();
        self.dirty.extend(rejected.filter(|Subscription { channel, client }| {
            self.subscriptions.get(channel).is_some_and(|clients| clients.contains_key(client))
        }));
        self.flush(directory);
    }

    /// The clients that are subscribed to a channel.
    pub(super) fn subscribers(&self, channel: &Channel) -> Vec<u32> {
        self.subscriptions.get(channel).into_iter().flat_map(BTreeMap::keys).copied().collect()
    }

    /// Resubscribes after the state machines have dropped all subscriptions to a channel whose stream was lost.
    pub(super) fn resubscribe(&mut self, channel: &Channel) {
        self.dirty.extend(
            self.subscribers(channel)
                .into_iter()
                .map(|client| Subscription { channel: channel.clone(), client }),
        );
    }

    /// Resubscribes to all channels after the mailbox has overflowed, which loses messages from the state machines.
    pub(super) fn resubscribe_all(&mut self) {
        let reason =
            "this node is overloaded: GatewayWorker clients miss publications from other clients";
        self.admission.record_refusal(Cause::Busy, || reason.to_owned());
        self.in_flight.clear();
        self.reader_requests.clear();
        self.queries.clear();
        self.readers.values_mut().for_each(InboxReader::forget_requests);
        let subscriptions = self.subscriptions.iter();
        self.dirty.extend(subscriptions.flat_map(|(channel, clients)| {
            clients.keys().map(|&client| Subscription { channel: channel.clone(), client })
        }));
    }
}

/// The inbox of a user; `None` if the name isn't valid for an inbox.
pub(super) fn inbox(user: &[u8]) -> Option<Channel> {
    Channel::inbox(std::str::from_utf8(user).ok()?).ok()
}

/// Whether the message came from PHP, so that the group's members already have it.
pub(super) fn is_from_php(message: &Message) -> bool {
    message.tags.get(ORIGIN_TAG.0).is_some_and(|from| from == ORIGIN_TAG.1)
}

/// Whether others can see a channel's subscribers, through presence or through joins and leaves.
fn exposes_members(namespace: &Namespace) -> bool {
    namespace.presence || namespace.join_leave
}

fn to_str_lossy(name: &[u8]) -> Arc<str> {
    String::from_utf8_lossy(name).into()
}
