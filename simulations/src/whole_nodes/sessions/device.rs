//! A device that has only server-side subscriptions, and handles them as the JavaScript SDK does. It stays connected for
//! a moment, often stops reading before it disconnects, and returns on any node.
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context as _, bail};
use orbweb_gateway::socket::memory::MemorySocket;
use orbweb_protocol::ids::Position;
use rand::Rng;
use rand::rngs::StdRng;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::SharedSessionLog;
use crate::checkers::sessions::Page;
use crate::harness::client::replies::{
    Connected, Publication, Push, Reply, Subscribed, recovery_request,
};
use crate::harness::clock::now_ms;
use crate::harness::endpoints::{Endpoints, MemoryEndpoints};
use crate::harness::setup::{Setup, inbox};
use crate::harness::trace::Trace;
use crate::harness::websocket::{Frame, WebSocketClient};

/// How long a device reads from one connection, in milliseconds. Some connections end before their first reply.
const CONNECTED_MS: RangeInclusive<u64> = 0..=3_000;
/// How long a connection stays open after the device has stopped reading, as in a tunnel.
const DEAF_MS: RangeInclusive<u64> = 0..=700;
const AWAY_MS: RangeInclusive<u64> = 0..=1_000;
const ADDRESS: ([u8; 4], u16) = ([10, 2, 0, 2], 10_000);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DeviceKind {
    /// It is reloaded, and forgets its positions each time.
    Page,
    /// It keeps its positions.
    Phone,
}

impl DeviceKind {
    pub(super) fn user(self) -> &'static str {
        match self {
            Self::Page => "reader",
            Self::Phone => "traveller",
        }
    }
}

pub(super) struct Device {
    pub(super) kind: DeviceKind,
    pub(super) endpoints: MemoryEndpoints,
    pub(super) log: SharedSessionLog,
    pub(super) trace: Trace,
    pub(super) rng: StdRng,
    /// Its subscriptions by channel, with their positions if they have any.
    pub(super) positions: BTreeMap<String, Option<Position>>,
}

impl Device {
    pub(super) async fn run(mut self) {
        loop {
            let (mut websocket, pages) = (None, self.log.borrow().pages.len());
            let duration = self.random_duration(CONNECTED_MS);
            let result = timeout(duration, self.connect(&mut websocket)).await;
            self.trace.log_verbose(format_args!(
                "{:?} disconnects: {:?}",
                self.kind,
                result.map(|it| it.map_err(|error| error.to_string()))
            ));
            if self.kind == DeviceKind::Page {
                self.positions.clear();
                if let Some(page) = self.log.borrow_mut().pages.get_mut(pages) {
                    page.read_for_ms = now_ms() - page.connected_at_ms;
                }
            }
            sleep(self.random_duration(DEAF_MS)).await;
            drop(websocket);
            sleep(self.random_duration(AWAY_MS)).await;
        }
    }

    fn random_duration(&mut self, milliseconds: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(milliseconds))
    }

    /// Runs one connection until it closes. The caller keeps its socket.
    async fn connect(
        &mut self,
        websocket: &mut Option<WebSocketClient<MemorySocket>>,
    ) -> anyhow::Result<()> {
        let node = self.endpoints.choose(None, &mut self.rng).context("no node is running")?;
        let (socket, severed) = self.endpoints.dial(node, SocketAddr::from(ADDRESS)).await?;
        let connection = async {
            let websocket = websocket.insert(WebSocketClient::handshake(socket).await?);
            let subs = self.positions.iter().filter_map(|(channel, position)| {
                Some((channel, recovery_request(position.as_ref()?)))
            });
            let connect = json!({ "token": Setup::token(self.kind.user()), "name": "js", "subs": subs.collect::<BTreeMap<_, _>>() });
            websocket.send(json!({ "id": 1, "connect": connect }).to_string()).await?;
            loop {
                let Frame::Text(text) = websocket.read().await else { return Ok(()) };
                for line in text.lines() {
                    self.trace
                        .log_verbose(format_args!("{:?} on node {node} got {line}", self.kind));
                    match serde_json::from_str(line)? {
                        Reply { push: Some(push), .. } => self.handle_push(push),
                        Reply { connect: Some(connected), .. } => self.handle_connected(connected),
                        Reply { id: 0, .. } => websocket.send("{}".to_owned()).await?,
                        _ => bail!("the connect command failed: {line}"),
                    }
                }
            }
        };
        severed.run_until_cancelled(connection).await.context("the connection was severed")?
    }

    fn handle_connected(&mut self, connected: Connected) {
        if self.kind == DeviceKind::Page {
            let page = Page { connected_at_ms: now_ms(), read_for_ms: 0, received: Vec::new() };
            self.log.borrow_mut().pages.push(page);
        }
        self.positions.clear();
        for (channel, subscribed) in connected.subs {
            self.handle_subscribed(&channel, &subscribed);
            for publication in subscribed.publications.iter().filter(|_| subscribed.recovered) {
                self.handle_publication(&channel, publication);
            }
        }
    }

    fn handle_push(&mut self, Push { channel, publication, subscribe, unsubscribe, .. }: Push) {
        if let Some(subscribed) = subscribe {
            self.handle_subscribed(&channel, &subscribed);
        } else if let Some(publication) = publication {
            self.handle_publication(&channel, &publication);
        } else if unsubscribe.is_some() {
            self.positions.remove(&channel);
        }
    }

    fn handle_subscribed(&mut self, channel: &str, subscribed: &Subscribed) {
        let position = subscribed.epoch.map(|epoch| Position { epoch, offset: subscribed.offset });
        self.positions.insert(channel.to_owned(), position);
        let is_phone_inbox = channel == inbox(DeviceKind::Phone.user()).as_str();
        self.log.borrow_mut().has_phone_started |= is_phone_inbox && position.is_some();
    }

    fn handle_publication(&mut self, channel: &str, publication: &Publication) {
        let Some(position) = self.positions.get_mut(channel) else { return };
        if let Some(position) = position {
            position.offset = publication.offset;
        }
        let (mut log, number) = (self.log.borrow_mut(), publication.data.number());
        match self.kind {
            DeviceKind::Page => {
                log.pages.last_mut().expect("the page has connected").received.push(number)
            }
            DeviceKind::Phone => drop(log.rooms_received.insert(number)),
        }
    }
}
