//! The workload for channels without history. Each node has a client of each WebSocket protocol, and a backend for each
//! HTTP API. They stay on their node whatever happens to it. [`checkers::ephemeral`](crate::checkers::ephemeral) has the
//! promise.
mod wire;

use std::cell::RefCell;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use anyhow::bail;
use orbweb_protocol::time::WallClock;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::client::Activity;
use super::clock::now_ms;
use super::endpoints::Endpoints;
use super::http;
use super::websocket::{Frame, WebSocketClient};
use crate::checkers::ephemeral::{EphemeralLog, Party, Protocol, Publication};
use wire::Incoming;
pub(crate) use wire::{NAMESPACE, PUSHER_APPS, pusher_signature};

/// Enough channels that each node owns some.
const CHANNELS: usize = 16;
/// The delay between two steps of a party, and before a reconnect, in milliseconds.
const INTERVAL_MS: RangeInclusive<u64> = 50..=500;
const ADDRESS: ([u8; 4], u16) = ([10, 2, 0, 3], 10_000);

pub(crate) type SharedEphemeralLog = Rc<RefCell<EphemeralLog>>;

/// The parties of one node.
pub(crate) struct EphemeralWorkload<E> {
    pub(crate) node: usize,
    pub(crate) endpoints: E,
    /// The node's clock, for signatures.
    pub(crate) wall_clock: WallClock,
    pub(crate) activity: watch::Receiver<Activity>,
    pub(crate) log: SharedEphemeralLog,
}

impl<E: Endpoints> EphemeralWorkload<E> {
    /// When a client loses its connection, the node may have died. Then all its parties start anew.
    pub(crate) async fn run(self, mut rng: StdRng) {
        loop {
            let mut fork = || StdRng::seed_from_u64(rng.random());
            tokio::select! {
                biased;
                _ = self.run_client(Protocol::Centrifuge, fork()) => {}
                _ = self.run_client(Protocol::Pusher, fork()) => {}
                () = self.run_backend(Protocol::ServerApi, fork()) => {}
                () = self.run_backend(Protocol::PusherApi, fork()) => {}
            }

            for party in
                self.log.borrow_mut().parties.iter_mut().filter(|party| party.node == self.node)
            {
                party.ended_at_ms.get_or_insert(now_ms());
            }
            sleep(interval(&mut rng)).await;
        }
    }

    async fn run_client(&self, protocol: Protocol, mut rng: StdRng) -> anyhow::Result<()> {
        let (socket, severed) = self.endpoints.dial(self.node, SocketAddr::from(ADDRESS)).await?;
        let me = self.add_party(protocol);
        let connection = async {
            let mut websocket = wire::connect(protocol, socket).await?;
            let mut next_step_at = Instant::now();
            loop {
                tokio::select! {
                    biased;
                    frame = websocket.read() => self.handle_frame(me, frame, &mut websocket).await?,
                    () = sleep_until(next_step_at) => {
                        next_step_at = Instant::now() + interval(&mut rng);
                        if *self.activity.borrow() == Activity::Publish {
                            websocket.send(self.next_command(me, protocol, &mut rng)).await?;
                        }
                    }
                }
            }
        };
        severed.run_until_cancelled(connection).await.unwrap_or(Ok(()))
    }

    /// Mostly publishes to a subscribed channel. New subscriptions are spread over the run, so that some meet a fault.
    fn next_command(&self, me: usize, protocol: Protocol, rng: &mut StdRng) -> String {
        let subscribed: Vec<usize> =
            self.log.borrow().parties[me].subscribed_at_ms.keys().copied().collect();
        let channel = rng.random_range(0..CHANNELS);
        if !subscribed.contains(&channel)
            && (subscribed.len() < CHANNELS / 4 || rng.random_bool(0.1))
        {
            return wire::subscribe(protocol, channel);
        }

        let channel = subscribed[channel % subscribed.len()];
        wire::publish(protocol, channel, self.add_publication(me, channel))
    }

    async fn handle_frame(
        &self,
        me: usize,
        frame: Frame,
        websocket: &mut WebSocketClient<E::Socket>,
    ) -> anyhow::Result<()> {
        let Frame::Text(text) = frame else { bail!("disconnected") };
        for line in text.lines() {
            match wire::parse(line) {
                Some(Incoming::Ping { pong }) => websocket.send(pong.to_owned()).await?,
                Some(Incoming::Subscribed { channel }) => {
                    self.log.borrow_mut().parties[me]
                        .subscribed_at_ms
                        .entry(channel)
                        .or_insert(now_ms());
                }
                Some(Incoming::Acknowledged(index)) => {
                    self.log.borrow_mut().publications[index].is_acknowledged = true
                }
                Some(Incoming::Publication(index)) => self.record_arrival(me, index),
                None => {}
            }
        }
        Ok(())
    }

    fn record_arrival(&self, me: usize, index: usize) {
        let EphemeralLog { parties, publications, .. } = &mut *self.log.borrow_mut();
        parties[me].received.push(index);

        // Pusher's clients get no acknowledgements. An event that arrives soon was accepted before its timeout.
        let publication = &mut publications[index];
        publication.is_acknowledged |= parties[publication.sender].protocol == Protocol::Pusher
            && now_ms() < publication.sent_at_ms + 1_000;
    }

    async fn run_backend(&self, protocol: Protocol, mut rng: StdRng) {
        let me = self.add_party(protocol);
        loop {
            sleep(interval(&mut rng)).await;
            if *self.activity.borrow() != Activity::Publish {
                continue;
            }

            let channel = rng.random_range(0..CHANNELS);
            let index = self.add_publication(me, channel);
            let body = wire::publish(protocol, channel, index);
            let path = wire::api_path(protocol, &body, (self.wall_clock)());
            let attempts = if wire::has_key(protocol, index) { 2 } else { 1 };
            for _ in 0..attempts {
                let is_acknowledged =
                    http::post(&self.endpoints, self.node, &path, &body).await.is_ok();
                self.log.borrow_mut().publications[index].is_acknowledged |= is_acknowledged;
            }
        }
    }

    fn add_party(&self, protocol: Protocol) -> usize {
        let parties = &mut self.log.borrow_mut().parties;
        parties.push(Party {
            node: self.node,
            protocol,
            ended_at_ms: None,
            subscribed_at_ms: Default::default(),
            received: Vec::new(),
        });
        parties.len() - 1
    }

    fn add_publication(&self, sender: usize, channel: usize) -> usize {
        let publications = &mut self.log.borrow_mut().publications;
        publications.push(Publication {
            sender,
            channel,
            sent_at_ms: now_ms(),
            is_acknowledged: false,
        });
        publications.len() - 1
    }
}

fn interval(rng: &mut StdRng) -> Duration {
    Duration::from_millis(rng.random_range(INTERVAL_MS))
}
