//! Serves clients over WebSocket and HTTP: accepts them, applies the rules of the client protocol, asks the cores on
//! their behalf, and writes deliveries straight to their sockets. The composition root starts it. It decides
//! nothing about channels: the cores do.
mod attendance;
pub mod backlog;
mod body;
mod bookmark;
mod connection;
mod deflate;
pub mod dialect;
mod door;
mod exit;
mod farewell;
mod feeds;
mod guests;
mod handshake;
mod heads;
mod hosts;
mod http;
mod hub;
mod laggards;
mod later;
mod limits;
mod loads;
mod moves;
mod pages;
mod places;
mod post;
mod proxies;
mod reads;
mod refusals;
mod rules;
mod session;
mod shard;
pub mod socket;
mod stats;
pub mod token;
mod turnstile;
mod unfinished;
mod unsent;
pub mod upgrade;
mod wheel;
mod wire;
pub mod ws;

use std::io;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::Router;
use thiserror::Error;
use tokio::sync::mpsc;

use crate::config::network::Network;
use crate::delivery::event::ShardId;
use crate::linger;
use crate::mailbox::{CoreSender, ShardReceiver, ShardSender};
use crate::tasks;

pub use attendance::{ATTENDEES_MAX, Attendance, Attendee};
pub use connection::{COMMANDS_BURST, COMMANDS_PER_SECOND};
pub use handshake::PATH;
pub use heads::HEAD_BYTES_MAX;
pub use hosts::Hosts;
pub use http::ClientAddress;
pub use laggards::{LAGGARDS_MAX, Laggard, Search};
pub use limits::{Allowance, Meters, Over, Quotas, network};
pub use moves::Moves;
pub use post::{Courier, Letterbox, PostedCommands, Receipt};
pub use reads::ANSWER_BYTES_MAX;
pub use refusals::{Cause, Incident, Line, Minute, Refusals, excerpt};
pub use rules::{
    CHANNELS_MAX, COMMAND_BYTES_MAX, ClientLiberties, GatewayConfig, HISTORY_BYTES_MAX,
    HISTORY_MAX, Limits, Origins, REQUESTS_MAX, RulesError, Threading, Times,
};
pub use stats::{Count, GatewayStats};
pub use turnstile::{Pass, TurnedAway, Turnstile};

use door::Door;
use http::Entrance;
use loads::Loads;
use places::ConnectionPlaces;
use rules::{FAREWELLS_MAX, http_places};
use shard::{ACCEPT_QUEUE_LEN, Accepted, ShardOrder, ShardSeed};
use socket::{Listener, Transport};

/// With more events waiting for the cores, the gateway lets no further client in. The cores handle this many
/// in a tenth of a second.
const CORE_WAITING_MAX: usize = 8192;

/// The threads on which the shards of a gateway run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Threads {
    /// Each shard has a thread of its own.
    Own,
    /// The first shard runs on the calling thread, which must accept tasks that aren't `Send`. Each of the
    /// others has a thread of its own.
    FirstShared,
    /// All shards run on the calling thread, which must accept tasks that aren't `Send`.
    Shared,
}

impl Threads {
    /// Whether a shard runs on the calling thread.
    fn is_here(self, shard: u16) -> bool {
        match self {
            Self::Own => false,
            Self::FirstShared => shard == 0,
            Self::Shared => true,
        }
    }
}

/// The gateway can't start.
#[derive(Debug, Error)]
pub enum StartError {
    /// The configuration contradicts itself.
    #[error(transparent)]
    Config(#[from] RulesError),
    /// A shard got no thread, or no runtime on it.
    #[error("a shard has no thread to run on: {0}")]
    Thread(#[from] std::io::Error),
}

/// The caller's routes. The gateway adds [`PATH`] and the others to which clients connect.
#[derive(Debug, Default)]
pub struct Routes {
    /// The routes that anybody may ask.
    pub clients: Router,
    /// The routes for backends and operators.
    pub admin: Router,
}

/// A running gateway.
#[derive(Debug)]
pub struct Gateway<L: Listener> {
    shards: Vec<mpsc::Sender<ShardOrder<L::Transport>>>,
    stats: Arc<GatewayStats>,
    door: Arc<Door<L>>,
    moves: Arc<Moves>,
    /// The entrance for clients, and the one for backends and operators if they have one of their own.
    entrances: (Arc<Entrance>, Option<Arc<Entrance>>),
    /// Closed when every shard has ended.
    ended: mpsc::Receiver<()>,
}

/// The mailboxes of `n` shards, which the cores must have before the gateway starts.
pub fn shards(n: usize) -> (Vec<ShardSender>, Vec<ShardReceiver>) {
    (0..n).map(|_| ShardSender::channel()).unzip()
}

impl<L: Listener> Gateway<L> {
    /// Starts a shard for each mailbox, and accepts clients. `admin` is a listener of its own for the routes of
    /// backends and operators; without it, `listener` serves all. Needs a tokio runtime.
    pub fn start(
        config: GatewayConfig,
        (listener, admin): (L, Option<L>),
        routes: Routes,
        (core, courier): (CoreSender, Arc<dyn Courier>),
        mailboxes: Vec<ShardReceiver>,
        threads: Threads,
    ) -> Result<Self, StartError> {
        let together = (threads != Threads::Shared).then_some(config.threading.together);
        let loads = Loads::new(mailboxes.len(), together);
        let moves = Arc::new(Moves::new(config.even_out));
        let linger = config.threading.linger;
        let rules = Arc::new(config.rules()?);
        let stats = Arc::new(GatewayStats::new(rules.refusals.clone()));
        let (alive, ended) = mpsc::channel(1);
        let mut shards = Vec::new();
        for (n, mailbox) in (0..).zip(mailboxes) {
            let (orders, inbox) = mpsc::channel(ACCEPT_QUEUE_LEN);
            shards.push(orders);
            let seed = ShardSeed {
                id: ShardId(n),
                here: courier.here(),
                rules: rules.clone(),
                stats: stats.clone(),
                core: core.clone(),
                mailbox,
                orders: inbox,
                load: loads.of(usize::from(n)),
                moves: moves.clone(),
            };
            match threads.is_here(n) {
                true => run_here(seed, alive.clone()),
                false => run_on_thread(seed, linger, alive.clone())?,
            }
        }
        let door = Door::<L> {
            places: ConnectionPlaces::new(rules.limits.connections_max),
            stats: stats.clone(),
            hand_over: Box::new(hand_over(shards.clone(), loads)),
            is_behind: Box::new(is_behind(shards.clone(), core)),
            letterbox: letterbox(shards.clone()),
            courier,
            rules: ArcSwap::new(rules.clone()),
        };
        // Two entrances share the files that there are for HTTP.
        let share = |all: usize| if admin.is_some() { all.div_ceil(2) } else { all };
        let places = (share(http_places(&rules.limits, &rules.memory)), share(FAREWELLS_MAX));
        let entrance = || {
            let (stats, memory) = (stats.clone(), rules.memory.clone());
            Arc::new(Entrance::new(places, rules.times.keep_alive, stats, memory))
        };
        let entrances = (entrance(), admin.is_some().then(entrance));
        let gateway = Self { shards, stats, door: Arc::new(door), moves, entrances, ended };
        gateway.believe(&rules.proxies);
        gateway.set_routes(routes);
        gateway.open(listener, admin);
        Ok(gateway)
    }

    /// Lets these proxies name the addresses of clients.
    fn believe(&self, proxies: &[Network]) {
        let (clients, admin) = &self.entrances;
        for entrance in admin.iter().chain([clients]) {
            entrance.set_proxies(proxies.to_vec());
        }
    }

    fn open(&self, clients: L, admin: Option<L>) {
        tasks::errand("door", http::serve(clients, self.entrances.0.clone()));
        if let Some((listener, entrance)) = admin.zip(self.entrances.1.clone()) {
            tasks::errand("door of operators", http::serve(listener, entrance));
        }
    }

    /// Answers by these routes from the next request on.
    pub fn set_routes(&self, Routes { clients, admin }: Routes) {
        let clients = match &self.entrances.1 {
            Some(entrance) => {
                entrance.set_routes(admin);
                clients
            }
            None => clients.merge(admin),
        };
        self.entrances.0.set_routes(door::beside(clients, &self.door));
    }

    /// Goes by the channels, rights, tokens, origins and limits of another configuration. The rest of it
    /// doesn't count. Clients stay connected and subscribed, and their next commands are checked anew.
    pub async fn reload(&self, config: GatewayConfig) -> Result<(), RulesError> {
        let even_out = config.even_out;
        let rules = Arc::new(self.door.rules.load().renewed(config)?);
        self.moves.allow(even_out);
        self.believe(&rules.proxies);
        self.door.rules.store(rules.clone());
        for shard in &self.shards {
            // An error means that the shard has ended already.
            let _ended = shard.send(ShardOrder::Follow(rules.clone())).await;
        }
        Ok(())
    }

    /// Connections now.
    pub fn connections(&self) -> usize {
        usize::try_from(self.stats.connections.get()).unwrap_or(usize::MAX)
    }

    /// Clients that have a place, also those that came by a [`Turnstile`].
    pub fn clients(&self) -> usize {
        self.door.places.taken()
    }

    /// Through this, the node moves clients to other nodes.
    pub fn moves(&self) -> Arc<Moves> {
        self.moves.clone()
    }

    /// Takes commands that other nodes bring for the connections of this one.
    pub fn letterbox(&self) -> Letterbox {
        self.door.letterbox.clone()
    }

    /// Finds the clients that read most slowly.
    pub fn search(&self) -> Search {
        laggards::search(self.shards.clone())
    }

    /// Lists subscribers of channels.
    pub fn attendance(&self) -> Attendance {
        attendance::attendance(self.shards.clone())
    }

    /// Lets clients of other protocols in by the limits of this gateway.
    pub fn turnstile(&self) -> Turnstile {
        Turnstile::of(&self.door)
    }

    /// The counters.
    pub fn stats(&self) -> Arc<GatewayStats> {
        self.stats.clone()
    }

    /// Stops accepting clients, closes all connections with code 3001, spread evenly over `over`, and returns
    /// when all are gone and every new stream has asked something or ended. A listener for operators goes on.
    pub async fn drain(&self, over: Duration) {
        self.entrances.0.close();
        for shard in &self.shards {
            // An error means that the shard has ended already.
            let _ended = shard.send(ShardOrder::Drain(over)).await;
        }
        // The first pause is for streams that wait to be accepted.
        loop {
            tokio::time::sleep(Duration::from_millis(50)).await;
            if self.connections() == 0 && !self.entrances.0.has_fresh() {
                return;
            }
        }
    }

    /// Ends all shards and the connections that are left, and waits until they have ended.
    pub async fn stop(mut self) {
        self.entrances.0.close();
        self.entrances.1.iter().for_each(|entrance| entrance.close());
        for shard in self.shards.drain(..) {
            let _ended = shard.send(ShardOrder::Stop).await;
        }
        while self.ended.recv().await.is_some() {}
    }
}

/// Hands a client to the shard that should have the next one, or, if that shard's queue is full, to another.
fn hand_over<T: Transport>(
    shards: Vec<mpsc::Sender<ShardOrder<T>>>,
    loads: Loads,
) -> impl Fn(Accepted<T>) -> bool + Send + Sync {
    move |accepted| {
        let mut order = ShardOrder::Accept(accepted);
        for shard in loads.order() {
            let load = loads.of(shard);
            load.add();
            match shards[shard].try_send(order) {
                Ok(()) => return true,
                Err(
                    mpsc::error::TrySendError::Full(back) | mpsc::error::TrySendError::Closed(back),
                ) => order = back,
            }
            load.sub();
        }
        false
    }
}

/// Hands letters to the shards that their sessions name.
fn letterbox<T: Transport>(shards: Vec<mpsc::Sender<ShardOrder<T>>>) -> Letterbox {
    Arc::new(move |letter, receipt| {
        let Some(shard) = shards.get(usize::from(letter.session.0 as u16)) else {
            return receipt(false);
        };
        if let Err(mpsc::error::TrySendError::Full(back) | mpsc::error::TrySendError::Closed(back)) =
            shard.try_send(ShardOrder::Take(letter, receipt))
            && let ShardOrder::Take(_, receipt) = back
        {
            receipt(false);
        }
    })
}

/// Whether the node is behind with clients that it let in: every shard has many waiting, or the cores have.
/// Each new client asks the cores something.
fn is_behind<T: Transport>(
    shards: Vec<mpsc::Sender<ShardOrder<T>>>,
    core: CoreSender,
) -> impl Fn() -> bool + Send + Sync {
    move || {
        let waits = |shard: &mpsc::Sender<ShardOrder<T>>| shard.capacity() < ACCEPT_QUEUE_LEN / 2;
        core.waiting() > CORE_WAITING_MAX || shards.iter().all(waits)
    }
}

/// Runs a shard on this thread; `alive` is dropped when it ends.
fn run_here<T: Transport>(seed: ShardSeed<T>, alive: mpsc::Sender<()>) {
    tasks::here::part("shard", async move {
        seed.run().await;
        drop(alive);
    });
}

/// Runs a shard on a thread of its own.
fn run_on_thread<T: Transport>(
    seed: ShardSeed<T>,
    linger: Duration,
    alive: mpsc::Sender<()>,
) -> io::Result<()> {
    let name = format!("shard-{}", seed.id.0);
    let (built, begun) = sync_channel(1);
    tasks::thread(name, move || {
        let (runtime, error) = match linger::runtime(linger) {
            Ok(runtime) => (Some(runtime), None),
            Err(error) => (None, Some(error)),
        };
        let _heard = built.send(error.map_or(Ok(()), Err));
        if let Some(runtime) = runtime {
            runtime.block_on(seed.run());
        }
        drop(alive);
    })?;
    begun.recv().expect("the thread says how it began")
}

#[cfg(test)]
pub(crate) mod tests;
