//! Tracked users who connect and disconnect, and clients that watch their online status.
use rand::Rng;

use orbweb_delivery::event::{DeliveryBody, Recover, RequestKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{ClientId, Incarnation};
use orbweb_protocol::message::Message;
use orbweb_protocol::user::{Status, UserState};

use super::clients::PendingRequest;
use super::{SimEvent, World};
use crate::checkers::online_status::{OFFLINE_AFTER_MS, TrackedUser};
use orbweb_protocol::peer::Query;

/// Interval at which each user checks its connection.
const STEP_INTERVAL_MS: u64 = 100;

/// The probability per check that the user publishes to its channel with publication webhooks.
const PUBLISH_PROBABILITY: f64 = 0.05;

/// The number of watched users. The others subscribe to a channel of their own, and only the backend learns of that.
const WATCHED_USERS: usize = 3;
const VISITORS: usize = 2;
const VISITED_PREFIX: &str = "visited:";

/// The channel that this user's connection subscribes to: the user's inbox, or the channel that the user visits.
pub(super) fn user_channel(user_index: usize) -> Channel {
    let name = if user_index < WATCHED_USERS {
        format!("#p{user_index}")
    } else {
        format!("{VISITED_PREFIX}{user_index}")
    };
    Channel::parse(&name).expect("a valid channel name")
}

pub(super) fn is_visited(channel: &Channel) -> bool {
    channel.as_str().starts_with(VISITED_PREFIX)
}

fn user_of_channel(channel: &Channel) -> Option<usize> {
    let name = channel.as_str();
    name.strip_prefix("#p").or(name.strip_prefix(VISITED_PREFIX))?.parse().ok()
}

/// The user whose status this channel carries.
fn user_of_status_channel(channel: &Channel) -> Option<usize> {
    channel.status_user()?.strip_prefix('p')?.parse().ok()
}

impl World {
    pub(super) fn add_tracked_users(&mut self) {
        let count = if self.config.watched_users > 0 { WATCHED_USERS + VISITORS } else { 0 };
        for user_index in 0..count {
            self.clients.tracked_users.push(TrackedUser::default());
            self.clients.tracked_users[user_index].mark_disconnected(0, 500);
            self.schedule(SimEvent::UserStep(user_index), 500);
        }
    }

    /// Runs one step of a user: it detects a lost connection, reconnects, or disconnects.
    pub(super) fn step_user(&mut self, user_index: usize) -> anyhow::Result<()> {
        self.schedule(SimEvent::UserStep(user_index), STEP_INTERVAL_MS);
        if user_index < WATCHED_USERS {
            self.ensure_watcher(user_index)?;
        }
        if !self.quiet && self.rng.random_bool(PUBLISH_PROBABILITY) {
            self.publish_with_webhook(user_index)?;
        }
        let now = self.now;
        let is_reachable =
            |node: Incarnation| self.nodes.contains_key(&node) && !self.blocked.contains(&node);
        let TrackedUser { connection, connected, reconnect_at, .. } =
            self.clients.tracked_users[user_index];
        let is_paused =
            |node: Incarnation| self.nodes.get(&node).is_some_and(|n| n.paused.is_some());
        let paused = connection.is_some_and(|(node, _)| is_paused(node));
        self.clients.tracked_users[user_index].record_pause(paused, now);
        match connection {
            Some((node, _)) if !is_reachable(node) => {
                // A user who was still connecting retries soon; others may stay disconnected for long.
                let long = connected && self.rng.random_range(0..3) == 0;
                self.disconnect_user(user_index, long);
            }
            Some((node, client)) if connected && !self.quiet && self.rng.random_bool(0.07) => {
                self.send_request(
                    node,
                    user_channel(user_index),
                    RequestKind::Unsubscribe { client },
                    None,
                )?;
                let long = self.rng.random_range(0..3) == 0;
                self.disconnect_user(user_index, long);
            }
            Some(_) => {}
            None if reconnect_at.is_some_and(|connection| connection <= now) && !self.quiet => {
                let Some(node) = self.random_up_node() else { return Ok(()) };
                let client = ClientId(self.rng.random());
                self.clients.tracked_users[user_index].begin_connect(node, client, now);
                let kind = RequestKind::Subscribe { client, info: None, recover: Recover::No };
                self.send_request(
                    node,
                    user_channel(user_index),
                    kind,
                    Some(PendingRequest::Connect { user_index, client }),
                )?;
            }
            None => {}
        }
        Ok(())
    }

    fn disconnect_user(&mut self, user_index: usize, long: bool) {
        let long_ms = if long { OFFLINE_AFTER_MS + 1_500 } else { 0 };
        let reconnect_at = self.now + long_ms + self.rng.random_range(50..1_500);
        self.clients.tracked_users[user_index].mark_disconnected(self.now, reconnect_at);
        self.log(format_args!("p{user_index} is disconnected until {reconnect_at}"));
    }

    /// Subscribes the watcher on another node if its own node is gone.
    fn ensure_watcher(&mut self, user_index: usize) -> anyhow::Result<()> {
        let watcher = self.clients.tracked_users[user_index].watcher;
        let is_reachable =
            |node: Incarnation| self.nodes.contains_key(&node) && !self.blocked.contains(&node);
        if watcher.is_some_and(|(node, _)| is_reachable(node)) {
            return Ok(());
        }
        let Some(node) = self.random_up_node() else { return Ok(()) };
        let client = ClientId(self.rng.random());
        self.clients.tracked_users[user_index].watcher = Some((node, client));
        self.clients.tracked_users[user_index].last_notified = None;
        let kind = RequestKind::Subscribe { client, info: None, recover: Recover::No };
        let pending = PendingRequest::Watch { user_index, client };
        self.send_request(node, user_channel(user_index).to_status_channel(), kind, Some(pending))
    }

    pub(super) fn handle_connect_reply(
        &mut self,
        user_index: usize,
        client: ClientId,
        succeeded: bool,
    ) {
        let now = self.now;
        if self.clients.tracked_users[user_index].connection.is_none_or(|(_, at)| at != client) {
            return;
        }
        if succeeded {
            self.clients.tracked_users[user_index].mark_connected(now);
            self.outcome.mark("user connected", 1);
            self.log(format_args!("p{user_index} is connected"));
        } else {
            self.clients.tracked_users[user_index].mark_disconnected(now, now + 100);
        }
    }

    pub(super) fn handle_watch_reply(
        &mut self,
        user_index: usize,
        client: ClientId,
        user: Option<UserState>,
    ) -> anyhow::Result<()> {
        let watcher = &mut self.clients.tracked_users[user_index].watcher;
        match user {
            _ if watcher.is_none_or(|(_, at)| at != client) => {}
            Some(UserState::Status(status)) => {
                self.notify_watcher(user_index, status.is_online())?
            }
            Some(other) => anyhow::bail!("I9: a status channel returned {other:?}"),
            None => *watcher = None,
        }
        Ok(())
    }

    /// Handles a delivery on a node to tracked users or their watchers.
    pub(super) fn handle_user_delivery(
        &mut self,
        node: Incarnation,
        channel: &Channel,
        body: &DeliveryBody,
    ) -> anyhow::Result<()> {
        if let (Some(user_index), DeliveryBody::StreamLost) = (user_of_channel(channel), body)
            && self.clients.tracked_users[user_index].connection.is_some_and(|(at, _)| at == node)
        {
            // The node closes the connection, so that the user reconnects.
            let now = self.now;
            self.clients.tracked_users[user_index].mark_disconnected(now, now + 50);
        }
        let (Some(user_index), DeliveryBody::Publication { message, .. }) =
            (user_of_status_channel(channel), body)
        else {
            return Ok(());
        };
        let tracked = &self.clients.tracked_users[user_index];
        // A watcher receives nothing before the response to its subscription.
        if tracked.watcher.is_none_or(|(at, _)| at != node) || tracked.last_notified.is_none() {
            return Ok(());
        }
        self.outcome.mark("user status delivered", 1);
        self.notify_watcher(user_index, is_online_message(message))
    }

    fn notify_watcher(&mut self, user_index: usize, online: bool) -> anyhow::Result<()> {
        self.log(format_args!("the watcher of p{user_index} receives online = {online}"));
        // If a live node may be declared dead, its users may be reported offline.
        let strict = self.config.scenario.is_strict();
        let now = self.now;
        self.clients.tracked_users[user_index].check_notification(online, now, strict)
    }

    /// Queries the status of every user, to compare it with the actual state.
    pub(super) fn query_statuses(&mut self) -> anyhow::Result<()> {
        for user_index in 0..self.config.watched_users {
            let Some(node) = self.random_up_node() else { return Ok(()) };
            let pending = PendingRequest::Status { user_index };
            self.send_request(
                node,
                user_channel(user_index).to_status_channel(),
                RequestKind::Read(Query::User),
                Some(pending),
            )?;
        }
        Ok(())
    }

    pub(super) fn check_status(&mut self, user_index: usize, status: Status) -> anyhow::Result<()> {
        self.outcome.mark("status checked", 1);
        self.clients.tracked_users[user_index]
            .check_final(&format!("p{user_index}"), status.is_online())
    }
}

fn is_online_message(message: &Message) -> bool {
    message.data == Status::Online.to_json()
}
