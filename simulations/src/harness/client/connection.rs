//! One connection of a virtual client: it sends commands, and handles replies and pushes.
use std::cell::RefMut;
use std::collections::BTreeMap;
use std::time::Duration;

use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Position;
use rand::Rng;
use serde_json::json;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::replies::{Connected, Payload, Publication, Push, Reply, Subscribed, recovery_request};
use super::{Activity, Client, Sdk};
use crate::harness::endpoints::Endpoints;
use crate::harness::history::{AttributeState, Observation};
use crate::harness::websocket::{Frame, WebSocketClient};

/// The command timeout of the SDKs.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before a subscription is retried after a temporary error.
const RESUBSCRIBE_DELAY: Duration = Duration::from_millis(500);

/// The fraction of writes that set the client's attribute, if it has one.
const SET_PROBABILITY: f64 = 0.2;

/// A command that is waiting for its reply.
enum PendingCommand {
    Connect,
    Subscribe(Channel),
    Publish(u64),
    Presence(Channel),
    /// The presence query that starts a member list.
    Members(Channel),
    Set(u64),
    Get,
}

pub(super) struct Connection<'a, D: Endpoints> {
    client: &'a mut Client<D>,
    websocket: WebSocketClient<D::Socket>,
    /// The node that the client is connected to.
    node: usize,
    number: u32,
    last_command_id: u32,
    pending: BTreeMap<u32, (Instant, PendingCommand)>,
    subscribed: Vec<Channel>,
    /// Channels to resubscribe to, and when.
    resubscribe: Vec<(Instant, Channel)>,
    /// Channels whose member list must be read, and when.
    read_members: Vec<(Instant, Channel)>,
    publish_at: Instant,
    /// The number of the last query round that this connection has handled.
    last_query_round: u64,
}

/// Why a connection closed.
type CloseReason = String;

impl<'a, D: Endpoints> Connection<'a, D> {
    pub(super) fn new(
        client: &'a mut Client<D>,
        websocket: WebSocketClient<D::Socket>,
        node: usize,
        number: u32,
    ) -> Self {
        let (pending, publish_at) = (BTreeMap::new(), Instant::now());
        let (subscribed, resubscribe) = (Vec::new(), Vec::new());
        Self {
            client,
            websocket,
            node,
            number,
            last_command_id: 0,
            pending,
            subscribed,
            resubscribe,
            read_members: Vec::new(),
            publish_at,
            last_query_round: 0,
        }
    }

    pub(super) async fn run(mut self, severed: CancellationToken) -> CloseReason {
        let name = if self.client.sdk == Sdk::JavaScript { "js" } else { "python" };
        let mut connect = json!({ "name": name, "version": "5.6.0" });
        if let Some(token) = &self.client.token {
            connect["token"] = json!(token);
            let inboxes = self.client.positions.iter().filter(|(c, _)| c.inbox_user().is_some());
            for (inbox, position) in inboxes {
                connect["subs"][inbox.as_str()] = recovery_request(position);
            }
        }
        if let Err(reason) = self.send_command(PendingCommand::Connect, "connect", &connect).await {
            return reason;
        }
        loop {
            let deadline = self.next_deadline();
            let stalled =
                self.client.stalled_clients.borrow_and_update().contains(&self.client.number);
            let node_paused = self.client.paused_nodes.borrow_and_update().contains(&self.node);
            // Reading is cancel-safe; the other branches only wait.
            let result = tokio::select! {
                biased;
                () = severed.cancelled() => {
                    self.client.endpoints.abandon(self.websocket);
                    return "the connection was severed".to_owned();
                }
                changed = self.client.stalled_clients.changed() => {
                    changed.map_err(|_| "the run has finished".to_owned())
                }
                changed = self.client.paused_nodes.changed() => {
                    changed.map_err(|_| "the run has finished".to_owned())
                }
                frame = self.websocket.read(), if !stalled && !node_paused => self.handle_frame(frame).await,
                () = sleep_until(deadline), if !stalled => self.tick().await,
            };
            if let Err(reason) = result {
                return reason;
            }
        }
    }

    /// When the client must act next if the server sends nothing.
    fn next_deadline(&self) -> Instant {
        let timeout = self.pending.values().map(|(sent_at, _)| *sent_at + COMMAND_TIMEOUT);
        let resubscribe = self.resubscribe.iter().chain(&self.read_members).map(|(at, _)| *at);
        timeout.chain(resubscribe).chain([self.publish_at]).min().unwrap_or(self.publish_at)
    }

    async fn tick(&mut self) -> Result<(), CloseReason> {
        let now = Instant::now();
        let timed_out =
            self.pending.extract_if(.., |_, (sent_at, _)| *sent_at + COMMAND_TIMEOUT <= now);
        // The outcome of a write without a reply stays unknown. If any other command times out, the client reconnects.
        let needs_reply = |pending: &PendingCommand| {
            !matches!(pending, PendingCommand::Publish(_) | PendingCommand::Set(_))
        };
        if timed_out.filter(|(_, (_, pending))| needs_reply(pending)).count() > 0 {
            return Err("a command timed out".to_owned());
        }
        let due: Vec<_> = self.resubscribe.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, channel) in due {
            self.subscribe(channel).await?;
        }
        let due: Vec<_> = self.read_members.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, channel) in due {
            let command = json!({ "channel": channel.as_str() });
            self.send_command(PendingCommand::Members(channel), "presence", &command).await?;
        }
        if self.publish_at <= now {
            let interval = self.client.publish_interval.as_millis() as u64;
            let delay = self.client.rng.random_range(interval / 2..=interval * 3 / 2);
            self.publish_at = now + Duration::from_millis(delay.max(1));
            let activity = *self.client.activity.borrow();
            match activity {
                Activity::Publish
                    if self.client.sets_attribute
                        && self.client.rng.random_bool(SET_PROBABILITY) =>
                {
                    self.set_attribute().await?;
                }
                Activity::Publish => self.publish().await?,
                Activity::Query(number) if number != self.last_query_round => {
                    self.last_query_round = number;
                    self.query_presence().await?;
                    self.get_attribute().await?;
                }
                Activity::Query(_) | Activity::Idle => {}
            }
        }
        Ok(())
    }

    async fn publish(&mut self) -> Result<(), CloseReason> {
        if self.subscribed.is_empty() {
            return Ok(());
        }
        let choice = self.client.rng.random_range(0..self.subscribed.len());
        let channel = self.subscribed[choice].clone();
        let (client, connection) = (self.client.number, self.number);
        let number =
            self.client.history.borrow_mut().record_send(client, connection, channel.clone());
        let data = Payload::new(number, self.client.padding);
        let command = json!({ "channel": channel.as_str(), "data": data });
        self.send_command(PendingCommand::Publish(number), "publish", &command).await
    }

    /// Sets the attribute to its next value.
    async fn set_attribute(&mut self) -> Result<(), CloseReason> {
        let client = self.client.number;
        let value = self.attribute_state().send();
        let data = json!({ "key": attribute_key(client), "value": value });
        let command = json!({ "method": "session_set", "data": data });
        self.send_command(PendingCommand::Set(value), "rpc", &command).await
    }

    async fn get_attribute(&mut self) -> Result<(), CloseReason> {
        if !self.client.sets_attribute {
            return Ok(());
        }
        let data = json!({ "key": attribute_key(self.client.number) });
        self.send_command(
            PendingCommand::Get,
            "rpc",
            &json!({ "method": "session_get", "data": data }),
        )
        .await
    }

    async fn query_presence(&mut self) -> Result<(), CloseReason> {
        let channels = self.subscribed.iter().filter(|channel| channel.inbox_user().is_none());
        for channel in channels.cloned().collect::<Vec<_>>() {
            let command = json!({ "channel": channel.as_str() });
            self.send_command(PendingCommand::Presence(channel), "presence", &command).await?;
        }
        Ok(())
    }

    async fn subscribe(&mut self, channel: Channel) -> Result<(), CloseReason> {
        let mut request = match self.client.positions.get(&channel) {
            Some(position) => recovery_request(position),
            None => json!({}),
        };
        request["channel"] = json!(channel.as_str());
        if self.client.sdk == Sdk::JavaScript {
            request["flag"] = json!(1);
        }
        self.send_command(PendingCommand::Subscribe(channel), "subscribe", &request).await
    }

    async fn send_command(
        &mut self,
        pending: PendingCommand,
        method: &str,
        request: &serde_json::Value,
    ) -> Result<(), CloseReason> {
        self.last_command_id += 1;
        self.pending.insert(self.last_command_id, (Instant::now(), pending));
        let command = json!({ "id": self.last_command_id, method: request });
        self.websocket.send(command.to_string()).await.map_err(|error| error.to_string())
    }

    async fn handle_frame(&mut self, frame: Frame) -> Result<(), CloseReason> {
        let text = match frame {
            Frame::Text(text) => text,
            Frame::Close(code) => return Err(self.record_close(format!("closed with {code}"))),
            Frame::Disconnected => {
                return Err(self.record_close("the connection was lost".to_owned()));
            }
        };
        for line in text.lines() {
            let reply: Reply =
                serde_json::from_str(line).map_err(|error| format!("{error} in {line}"))?;
            match reply {
                Reply { push: Some(push), .. } => self.handle_push(push).await?,
                Reply { id: 0, .. } => {
                    self.websocket
                        .send("{}".to_owned())
                        .await
                        .map_err(|error| error.to_string())?;
                }
                reply => self.handle_reply(reply).await?,
            }
        }
        Ok(())
    }

    fn record_close(&self, reason: CloseReason) -> CloseReason {
        self.client.history.borrow_mut().closed += 1;
        reason
    }

    async fn handle_reply(&mut self, reply: Reply) -> Result<(), CloseReason> {
        // A late reply to a publication that has timed out is ignored.
        let Some((_, pending)) = self.pending.remove(&reply.id) else { return Ok(()) };
        match (pending, reply.error) {
            (PendingCommand::Connect, None) => {
                self.client.history.borrow_mut().record_connect(self.client.number);
                self.client
                    .trace
                    .log_verbose(format_args!("client {} connected", self.client.number));
                self.handle_connected(reply.connect.unwrap_or_default())?;
                for channel in self.client.channels.clone() {
                    self.subscribe(channel).await?;
                }
            }
            (PendingCommand::Publish(number), None) => {
                self.client.trace.log_verbose(format_args!("publication {number} acknowledged"));
                self.client.history.borrow_mut().record_ack(number);
            }
            (PendingCommand::Publish(number), Some(error)) => {
                let code = error.code;
                self.client.trace.log(format_args!("publication {number} refused: {code}"));
                self.client.history.borrow_mut().record_refusal();
            }
            (PendingCommand::Presence(channel), None) => {
                let present = reply.presence.ok_or("a presence reply without a result")?.users();
                let client = self.client.number;
                self.client.history.borrow_mut().presence.insert((client, channel), present);
            }
            (PendingCommand::Members(channel), None) => {
                let members = reply.presence.ok_or("a presence reply without a result")?.members();
                self.client
                    .history
                    .borrow_mut()
                    .member_lists
                    .insert((self.client.number, channel), members);
            }
            (PendingCommand::Members(channel), Some(_)) => {
                self.read_members.push((Instant::now() + RESUBSCRIBE_DELAY, channel))
            }
            (PendingCommand::Set(value), None) => self.attribute_state().acknowledge(value),
            // The write may still take effect.
            (PendingCommand::Set(_), Some(_)) => {}
            (PendingCommand::Get, None) => {
                let read = reply.rpc.ok_or("a reply without a result")?.data.attributes;
                self.attribute_state().last_read = Some(read.into_values().next());
            }
            // The next query round retries.
            (PendingCommand::Presence(_) | PendingCommand::Get, Some(_)) => {}
            (PendingCommand::Subscribe(channel), None) => {
                let subscribed = reply.subscribe.ok_or("a subscribe reply without a result")?;
                if self.client.keeps_member_lists {
                    self.read_members.push((Instant::now(), channel.clone()));
                }
                self.handle_subscribed(channel, subscribed)?;
            }
            (PendingCommand::Subscribe(channel), Some(error)) if error.temporary => {
                let client = self.client.number;
                self.client
                    .trace
                    .log(format_args!("client {client}: temporary error subscribing to {channel}"));
                self.resubscribe.push((Instant::now() + RESUBSCRIBE_DELAY, channel));
            }
            (PendingCommand::Connect, Some(error)) if error.temporary => {
                return Err(format!("the connect failed with {}", error.code));
            }
            (_, Some(error)) => return Err(format!("permanent error: {}", error.code)),
        }
        Ok(())
    }

    fn attribute_state(&self) -> RefMut<'_, AttributeState> {
        let client = self.client.number;
        let history = self.client.history.borrow_mut();
        RefMut::map(history, |history| history.attributes.entry(client).or_default())
    }

    /// Handles the connect reply, in which the server subscribes the client to its inbox.
    fn handle_connected(&mut self, reply: Connected) -> Result<(), CloseReason> {
        // Like the SDKs, forget the position of an inbox that the reply omits.
        let is_retained = |channel: &Channel| {
            channel.inbox_user().is_none() || reply.subs.contains_key(channel.as_str())
        };
        self.client.positions.retain(|channel, _| is_retained(channel));
        for (channel, subscribed) in reply.subs {
            let channel = Channel::parse(&channel).map_err(|error| error.to_string())?;
            self.handle_subscribed(channel, subscribed)?;
        }
        Ok(())
    }

    /// Handles a subscribe push. The server either subscribes the client after the connect reply, or announces that the
    /// stream continues under a new epoch.
    fn handle_subscribe_push(
        &mut self,
        channel: Channel,
        push: Subscribed,
    ) -> Result<(), CloseReason> {
        let known = self.client.positions.contains_key(&channel);
        self.subscribed.retain(|other| *other != channel);
        let subscribed = Subscribed { was_recovering: known, recovered: known, ..push };
        self.handle_subscribed(channel, subscribed)
    }

    fn handle_subscribed(
        &mut self,
        channel: Channel,
        reply: Subscribed,
    ) -> Result<(), CloseReason> {
        let epoch = reply.epoch.ok_or("a subscribe reply without a position")?;
        let position = Position { epoch, offset: reply.offset };
        let client = self.client.number;
        let observation = match (reply.was_recovering, reply.recovered) {
            (true, true) => Observation::Resumed(position),
            (gap, _) => {
                Observation::Started { position, at_ms: crate::harness::clock::now_ms(), gap }
            }
        };
        self.client.trace.log(format_args!("client {client} in {channel}: {observation:?}"));
        self.client.history.borrow_mut().observe(client, &channel, observation);
        self.client.positions.insert(channel.clone(), position);
        for publication in reply.publications {
            self.handle_publication(&channel, &publication);
        }
        self.subscribed.push(channel);
        Ok(())
    }

    async fn handle_push(&mut self, push: Push) -> Result<(), CloseReason> {
        let channel = Channel::parse(&push.channel).map_err(|error| error.to_string())?;
        if let Some(publication) = &push.publication {
            self.handle_publication(&channel, publication);
        }
        let subscription = (self.client.number, channel.clone());
        if let Some(members) = self.client.history.borrow_mut().member_lists.get_mut(&subscription)
        {
            members.extend(push.join.map(|it| (it.info.client, it.info.user)));
            if let Some(left) = push.leave {
                members.remove(&left.info.client);
            }
        }
        if let Some(subscribed) = push.subscribe {
            return self.handle_subscribe_push(channel, subscribed);
        }
        if let Some(unsubscribed) = push.unsubscribe {
            let (client, code) = (self.client.number, unsubscribed.code);
            self.client
                .trace
                .log(format_args!("client {client} unsubscribed from {channel}: {code}"));
            self.subscribed.retain(|other| *other != channel);
            self.client.history.borrow_mut().member_lists.remove(&subscription);
            self.subscribe(channel).await?;
        }
        Ok(())
    }

    fn handle_publication(&mut self, channel: &Channel, publication: &Publication) {
        let Client { number, history, trace, positions, .. } = &mut *self.client;
        let Some(position) = positions.get_mut(channel) else { return };
        position.offset = publication.offset;
        position.epoch = publication.epoch.unwrap_or(position.epoch);
        let (data, offset) = (publication.data.number(), publication.offset);
        trace
            .log_verbose(format_args!("client {number} in {channel}: received {data} as {offset}"));
        history.borrow_mut().observe(*number, channel, Observation::Publication(*position, data));
    }
}

/// The key of the user attribute that only this client sets.
fn attribute_key(client: usize) -> String {
    format!("page:of client {client}")
}
