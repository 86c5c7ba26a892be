//! A client that recovers as the SDKs do: it keeps its position in each channel, and subscribes again from there.
//! It records what it receives and never removes duplicates.
use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::processes::clients::MessageSource as _;
use crate::processes::clients::centrifuge::{self, login};
use crate::processes::clients::websocket::WebSocket;
use crate::processes::harness::eventually;

/// The data of a publication. A sender's numbers increase.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Publication {
    pub(super) sender: String,
    pub(super) number: u64,
}

pub(super) struct Client {
    user: &'static str,
    /// Its own node, and the node that it uses while its own is unreachable.
    nodes: [SocketAddr; 2],
    socket: Option<WebSocket>,
    channels: BTreeMap<String, Channel>,
    /// The commands that wait for a reply, by id, each with its channel.
    pending: BTreeMap<u64, (Command, String)>,
    last_id: u64,
    /// The first error since the last [`Client::await_replies`].
    error: Option<anyhow::Error>,
}

enum Command {
    Subscribe,
    Publish,
}

#[derive(Default)]
struct Channel {
    is_subscribed: bool,
    /// Epoch and offset; `None` before the first subscription.
    position: Option<(Value, u64)>,
    received: Vec<Publication>,
    /// The numbers of this client's acknowledged publications.
    acknowledged: Vec<u64>,
}

impl Client {
    /// Connects, and subscribes to the channels.
    pub(super) fn connect(
        user: &'static str,
        nodes: [SocketAddr; 2],
        channels: &[String],
    ) -> Result<Self> {
        let channels = channels.iter().map(|name| (name.clone(), Channel::default())).collect();
        let pending = BTreeMap::new();
        let mut client =
            Self { user, nodes, socket: None, channels, pending, last_id: 0, error: None };
        eventually(|| {
            client.resubscribe()?;
            client.await_replies()
        })?;
        Ok(client)
    }

    /// Publishes without waiting for the replies. [`Client::await_replies`] returns the errors.
    pub(super) fn publish_to_each_channel(&mut self) {
        let sent = self.resubscribe().and_then(|()| {
            for channel in self.channels.keys().cloned().collect::<Vec<_>>() {
                let data = Publication { sender: self.user.to_owned(), number: self.last_id + 1 };
                let request = json!({ "channel": channel, "data": data });
                self.send(Command::Publish, channel, &request)?;
            }
            Ok(())
        });
        if let Err(error) = sent {
            self.disconnect(error);
        }
    }

    /// Waits until no command is pending. Fails if one was refused, or if the connection was lost.
    pub(super) fn await_replies(&mut self) -> Result<()> {
        while !self.pending.is_empty() {
            self.read();
        }
        self.error.take().map_or(Ok(()), Err)
    }

    /// Waits for `last`, and returns the publications received before it.
    pub(super) fn received_before(
        &mut self,
        channel: &str,
        last: &Publication,
    ) -> Result<Vec<Publication>> {
        eventually(|| {
            loop {
                let received = &self.channels[channel].received;
                if let Some(end) = received.iter().position(|it| it == last) {
                    return Ok(received[..end].to_vec());
                }
                if let Err(error) = self.resubscribe() {
                    self.disconnect(error);
                }
                self.read();
                self.error.take().map_or(Ok(()), Err)?;
            }
        })
    }

    /// Its acknowledged publications to a channel, in the order in which it sent them.
    pub(super) fn acknowledged(&self, channel: &str) -> Vec<Publication> {
        let mut numbers = self.channels[channel].acknowledged.clone();
        numbers.sort_unstable();
        let publication = |number| Publication { sender: self.user.to_owned(), number };
        numbers.into_iter().map(publication).collect()
    }

    /// Restores the connection and the subscriptions that were lost.
    fn resubscribe(&mut self) -> Result<()> {
        if self.socket.is_none() {
            let connect = |node| centrifuge::connect(node, &login(self.user));
            self.socket = Some(connect(self.nodes[0]).or_else(|_| connect(self.nodes[1]))?);
        }
        let mut requests = Vec::new();
        for (name, channel) in self.channels.iter_mut().filter(|(_, it)| !it.is_subscribed) {
            channel.is_subscribed = true;
            let request = match &channel.position {
                Some((epoch, offset)) => {
                    json!({ "channel": name, "recover": true, "epoch": epoch, "offset": offset })
                }
                None => json!({ "channel": name }),
            };
            requests.push((name.clone(), request));
        }
        requests.into_iter().try_for_each(|(name, it)| self.send(Command::Subscribe, name, &it))
    }

    fn send(&mut self, command: Command, channel: String, request: &Value) -> Result<()> {
        let method = match command {
            Command::Subscribe => "subscribe",
            Command::Publish => "publish",
        };
        self.last_id += 1;
        self.pending.insert(self.last_id, (command, channel));
        let socket = self.socket.as_mut().context("not connected")?;
        socket.send(&json!({ "id": self.last_id, method: request }))
    }

    /// Handles the next message.
    fn read(&mut self) {
        let Some(socket) = &mut self.socket else { return };
        match socket.receive() {
            Ok(message) => {
                let handled = self.handle(&message);
                self.error = self.error.take().or(handled.err());
            }
            Err(error) => self.disconnect(error),
        }
    }

    fn handle(&mut self, message: &Value) -> Result<()> {
        let Some(id) = message["id"].as_u64() else { return self.handle_push(&message["push"]) };
        let (command, name) =
            self.pending.remove(&id).context("a reply matches no pending command")?;
        let channel = self.channels.entry(name).or_default();
        match (command, message.get("error")) {
            (Command::Subscribe, None) => channel.handle_subscribed(&message["subscribe"])?,
            (Command::Publish, None) => channel.acknowledged.push(id),
            (Command::Subscribe, Some(error)) => {
                channel.is_subscribed = false;
                bail!("{} can't subscribe: {error}", self.user);
            }
            (Command::Publish, Some(error)) => bail!("{} can't publish: {error}", self.user),
        }
        Ok(())
    }

    fn handle_push(&mut self, push: &Value) -> Result<()> {
        let channel = push["channel"].as_str().and_then(|name| self.channels.get_mut(name));
        let Some(channel) = channel else { return Ok(()) };
        if push.get("unsubscribe").is_some() {
            channel.is_subscribed = false;
        }
        push.get("pub").map_or(Ok(()), |publication| channel.handle_publication(publication))
    }

    fn disconnect(&mut self, error: anyhow::Error) {
        self.socket = None;
        self.pending.clear();
        for channel in self.channels.values_mut() {
            channel.is_subscribed = false;
        }
        self.error.get_or_insert(error);
    }
}

impl Channel {
    fn handle_subscribed(&mut self, reply: &Value) -> Result<()> {
        // Panic, because errors are retried, and no retry can recover these publications.
        assert!(self.position.is_none() || reply["recovered"] == true, "not recovered: {reply}");
        self.position = Some((reply["epoch"].clone(), reply["offset"].as_u64().unwrap_or(0)));
        let mut missed = reply["publications"].as_array().into_iter().flatten();
        missed.try_for_each(|publication| self.handle_publication(publication))
    }

    fn handle_publication(&mut self, publication: &Value) -> Result<()> {
        let (epoch, offset) =
            self.position.as_mut().context("a publication arrived before the subscribe reply")?;
        *offset = publication["offset"].as_u64().context("a publication has no offset")?;
        if let Some(new) = publication.get("epoch") {
            epoch.clone_from(new);
        }
        self.received.push(Publication::deserialize(&publication["data"])?);
        Ok(())
    }
}
