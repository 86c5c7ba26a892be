//! Tests of the state machines of three nodes in a [`Mesh`]. This file has the requests that many of them make.
mod absence;
mod await_applied;
mod backup;
mod branches;
mod busy_slots;
mod claims;
mod collections;
mod control;
mod disk_sync;
mod fanout;
mod full_replicas;
mod handover;
mod idempotency;
mod journal;
mod large_slots;
mod leases;
mod locks;
mod members;
mod memory;
mod missing_replicas;
mod moves;
mod operations;
mod owners;
mod reads;
mod regressions;
mod removal;
mod replicas;
mod replication_factor;
mod restarts;
mod revocations;
mod sessions;
mod slow_links;
mod status;
mod subscriptions;
mod transit;
mod value_costs;
mod values;
mod webhooks;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::event::{OutgoingFrame, Recover, Reply, Request, RequestId, RequestKind, ShardId};
use crate::mesh::{Mesh, MeshConfig, RESTART_OFFSET, name, view};
use crate::operations::{OPERATION_TIMEOUT_MS, SLOT_OPERATIONS_MAX};
use crate::router::{QUERIES_MAX, QUERY_BYTES_MAX};
use orbweb_members::placement::Placement;
use orbweb_members::serving::Serving;
use orbweb_members::state::ClusterState;
use orbweb_members::view::NameHash;
use orbweb_protocol::backend::EventBatch;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{ClientId, Position};
use orbweb_protocol::message::{ClientInfo, HistoryQuery, Message};
use orbweb_protocol::peer::{
    ChannelInterest, ConnectionAction, InterestSpan, OperationBody, Query, Response, SlotInterest,
    Subscribed,
};
use orbweb_protocol::user::{
    Status, TokenRevocation, USER_SUBSCRIPTIONS_MAX, UserChange, UserState,
};

const SLOTS: u16 = 16;
const SESSIONS: SessionSettings =
    SessionSettings { offline_after_ms: 10_000, ttl_ms: 120_000, pushes_attributes: false };
const SETTINGS: Settings = Settings { slots: SLOTS, copies: 2, sessions: SESSIONS };
const OPTIONS: ChannelOptions =
    ChannelOptions { history_size: 10, history_ttl_ms: 60_000, presence: false, join_leave: false };

/// Extracts the owner's response, or the error, from a reply.
fn into_response(reply: Reply) -> Result<Response, ErrorCode> {
    match reply {
        Reply::Read(response) => Ok((*response).clone()),
        Reply::Failed(code) => Err(code),
        other => panic!("not a read response: {other:?}"),
    }
}

impl Mesh {
    /// Three nodes that own and follow their slots.
    fn new() -> Self {
        Self::with_copies(SETTINGS.copies)
    }

    fn with_copies(copies: u8) -> Self {
        Self::with_settings(Settings { copies, ..SETTINGS }, OPTIONS)
    }

    fn with_settings(settings: Settings, options: ChannelOptions) -> Self {
        let nodes = [1, 2, 3].map(Incarnation);
        let mut mesh = Self::start(&nodes, MeshConfig { settings, options, tick_ms: 20 });
        mesh.set_view(&nodes);
        mesh.run(500);
        mesh
    }

    /// Makes a request on alice's inbox, and returns the reply.
    fn request(&mut self, node: Incarnation, kind: RequestKind) -> Reply {
        self.request_on(node, alice(), kind)
    }

    fn request_on(&mut self, node: Incarnation, channel: Channel, kind: RequestKind) -> Reply {
        let number = self.start_request(node, channel, kind);
        self.run(100);
        self.replies.remove(&number).expect("a reply within 100 ms")
    }

    /// Subscribes to alice's status, and returns the current one.
    fn watch_status(&mut self, node: Incarnation, client: u128) -> Status {
        let subscribe =
            RequestKind::Subscribe { client: ClientId(client), info: None, recover: Recover::No };
        match self.request_on(node, alice().to_status_channel(), subscribe) {
            Reply::Subscribed(Subscribed { user: UserState::Status(status), .. }) => status,
            other => panic!("no status: {other:?}"),
        }
    }

    /// Disconnects a client of alice.
    fn disconnect(&mut self, node: Incarnation, client: u128) {
        let client = ClientId(client);
        self.start_request(node, alice(), RequestKind::Unsubscribe { client });
        self.run(20);
    }

    /// Reads alice's online status.
    fn status(&mut self, node: Incarnation) -> Status {
        match into_response(self.request_on(
            node,
            alice().to_status_channel(),
            RequestKind::Read(Query::User),
        )) {
            Ok(Response::User(UserState::Status(status))) => status,
            other => panic!("no status: {other:?}"),
        }
    }

    /// The changes of alice's status since the last call, without the last-seen time.
    fn take_status_changes(&mut self) -> Vec<(Incarnation, bool)> {
        let delivered = std::mem::take(&mut self.delivered).into_iter();
        delivered.map(|(_, node, text)| (node, text.contains("true"))).collect()
    }

    fn set_attribute(&mut self, node: Incarnation, key: &str, value: &'static str) -> Reply {
        let (key, value) = (key.into(), Bytes::from_static(value.as_bytes()));
        self.request(
            node,
            RequestKind::Operation(OperationBody::User(UserChange::Set { key, value })),
        )
    }

    fn attributes(&mut self, node: Incarnation) -> Vec<(String, String)> {
        let read = into_response(self.request(node, RequestKind::Read(Query::Attributes(None))));
        let Ok(Response::Attributes(attributes)) = read else { panic!("no attributes: {read:?}") };
        let text = |value: Bytes| String::from_utf8(value.to_vec()).expect("valid UTF-8");
        attributes.into_iter().map(|it| (it.key.to_string(), text(it.value))).collect()
    }

    fn publish(&mut self, node: Incarnation, data: &'static str) {
        let reply = self.request(node, publication(data));
        assert!(matches!(reply, Reply::Published { .. }), "{reply:?}");
    }

    /// The publications of alice's inbox since the last call, and the nodes that delivered them.
    fn take_publications(&mut self) -> Vec<(Incarnation, String)> {
        let delivered = std::mem::take(&mut self.delivered).into_iter();
        delivered.map(|(_, node, text)| (node, text)).collect()
    }

    /// The number of publications in the history of alice's inbox.
    fn history_len(&mut self, node: Incarnation) -> Result<usize, ErrorCode> {
        let history = HistoryQuery { limit: 10, since: None, reverse: false, bytes: u32::MAX };
        match into_response(self.request(node, RequestKind::Read(Query::History(history)))) {
            Ok(Response::History { publications, .. }) => Ok(publications.len()),
            Err(code) => Err(code),
            other => panic!("no history: {other:?}"),
        }
    }

    /// Connects a client of alice by subscribing it to her inbox. Returns her server-side subscriptions.
    fn connect(&mut self, node: Incarnation, client: u128) -> Vec<Channel> {
        let client = ClientId(client);
        match self
            .request(node, RequestKind::Subscribe { client, info: None, recover: Recover::No })
        {
            Reply::Subscribed(Subscribed { user: UserState::Subscriptions(channels), .. }) => {
                channels
            }
            Reply::Subscribed(_) => vec![],
            other => panic!("not subscribed: {other:?}"),
        }
    }

    /// Crashes a node, removes it from all views, and lets the others fail over.
    fn kill(&mut self, node: Incarnation) {
        self.machines.remove(&node);
        let survivors: Vec<Incarnation> = self.machines.keys().copied().collect();
        self.set_view(&survivors);
        self.run(500);
    }

    /// The owner of alice's slot, its follower, and the third node.
    fn roles(&self) -> [Incarnation; 3] {
        let (_, machine) = self.machines.first_key_value().expect("a node");
        let preference =
            machine.ownership().cluster_state().placement.preference_list(alice().slot(SLOTS));
        preference.collect::<Vec<_>>().try_into().expect("three nodes")
    }
}

fn link_up(node: Incarnation) -> Event {
    Event::LinkUp(node)
}

fn publication(data: &'static str) -> RequestKind {
    let message = Arc::new(Message { data: data.into(), ..Message::default() });
    RequestKind::Operation(OperationBody::Publish { message, key: None })
}

/// The inbox of the user alice, which most tests use as their channel.
fn alice() -> Channel {
    Channel::inbox("alice").expect("a valid name")
}

/// An ordinary channel.
fn news() -> Channel {
    Channel::parse("news").expect("a valid name")
}

fn single_attribute(key: &str, value: &str) -> Vec<(String, String)> {
    vec![(key.to_owned(), value.to_owned())]
}
