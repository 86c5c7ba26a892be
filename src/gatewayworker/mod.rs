//! Serves applications of GatewayWorker, a framework for PHP, in place of its Register and Gateway processes. Its
//! clients connect over WebSocket; its workers and GatewayClients connect to one more address.
//!
//! - Without sockets: [`frame`] and `request` (what PHP sends), [`directory`] (who is in which group, and who gets a
//!   message), `router` (which worker gets a client's events), `register` (the addresses of all gateways), `handshake`
//!   and `query` (what workers are told about a request), `consent` (whether the operator's backend lets a client in),
//!   `php` (values of PHP), [`keeping`] (who tells workers of the clients of a dead node), `siblings` (the nodes that PHP
//!   takes for one gateway), `strangers` (who hasn't said who they are), `faults` (what the log tells of PHP's mistakes).
//! - [`bridge`]: what joins these clients with all others: groups are channels, and users have their inboxes.
//! - [`hall`]: the sockets, with `pipe` for what waits to be written, and `pace`, which tells when to wait for more.
//!   `announce` is for Registers in PHP.
//!
//! One thread does all of it, so commands take effect in the order in which they came. It uses the WebSocket codec and
//! the limits of [`crate::gateway`].
mod announce;
pub mod bridge;
mod consent;
pub mod directory;
mod faults;
pub mod frame;
pub mod hall;
mod handshake;
pub mod keeping;
mod letter;
mod lists;
mod pace;
mod php;
mod pipe;
mod query;
mod register;
mod request;
mod router;
mod siblings;
mod strangers;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use bytes::Bytes;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::LocalRuntime;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::gateway::{Turnstile, ws};
use crate::linger;
use crate::memory::Memory;
use crate::peers::Shortcut;
use crate::protocol::ids::Incarnation;
use crate::tasks;
use announce::announce;
use bridge::{Bridge, Rooms, Way};
use hall::{
    Hall, HallRef, clients_are_gone, entrust, hear_cores, inherit, keeper_knows_all,
    others_are_known, serve_client, serve_link, serve_shortcut, settle, settle_after_turns, turn,
};

use register::Addresses;

pub use hall::Pings;
pub use keeping::{Cluster, ServingNode};
pub use register::GATEWAYS_MAX;
pub use strangers::{STRANGER_TIMEOUT, STRANGERS_MAX};

/// Orders of the node that may wait.
const ORDERS_MAX: usize = 64;
/// Letters of other nodes that may wait. Those that find no room are written again.
const LETTERS_MAX: usize = 4096;
/// Letters that are read in one turn.
const LETTERS_AT_ONCE: usize = 64;
/// Pause between two looks at workers, at strangers, and at what siblings haven't confirmed.
const TEND_PAUSE: Duration = Duration::from_millis(50);
/// Time between two signs of life to workers.
const WORKER_PING_PAUSE: Duration = Duration::from_secs(25);
/// Pause after a failed accept. Trying again at once would only take processor time from the connections that could
/// close some files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// A leaving node closes some clients, and then waits for so long.
const CLOSE_PAUSE: Duration = Duration::from_millis(50);
/// How long a leaving node waits for clients that read nothing.
const LAST_WAIT: Duration = Duration::from_secs(1);
/// How long it waits until its keeper knows that they are gone: long enough to tell it twice.
const KEEPER_TIMEOUT: Duration = Duration::from_secs(3);
/// PHP processes that come before this node knows the others wait for so long.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause before the cores are asked again for what they have refused.
const ASK_PAUSE: Duration = Duration::from_millis(250);

/// The settings.
#[derive(Debug, Clone)]
pub struct GatewayWorkerSettings {
    /// The address at which PHP processes reach this node. It is a part of each client's id.
    pub node: SocketAddrV4,
    /// The port for clients.
    pub port: u16,
    /// The secret key that PHP processes must know; empty = none.
    pub secret: String,
    /// Whether clients get messages in binary frames.
    pub binary: bool,
    /// How silent clients are treated.
    pub pings: Pings,
    /// Registers in PHP that list this node, too.
    pub registers: Vec<SocketAddr>,
    /// How long the thread may wait to handle more together. A shorter time than a millisecond counts as one.
    pub linger: Duration,
}

impl GatewayWorkerSettings {
    /// A message as clients get it.
    fn frame(&self, message: &[u8]) -> Bytes {
        if self.binary { ws::binary(message) } else { ws::text(message) }
    }
}

/// The sockets that a node listens on.
#[derive(Debug)]
pub struct Sockets {
    /// For clients.
    pub clients: std::net::TcpListener,
    /// For PHP processes.
    pub workers: std::net::TcpListener,
}

/// The parts of the node that it uses.
pub struct Parts {
    /// This node.
    pub here: Incarnation,
    /// Lets clients in.
    pub turnstile: Turnstile,
    /// How much memory there is.
    pub memory: Memory,
    /// Brings letters to other nodes.
    pub mail: Arc<dyn Mail>,
    /// The nodes that serve applications of GatewayWorker.
    pub cluster: watch::Receiver<Cluster>,
    /// Tells the other nodes of the gateways in PHP that are registered here.
    pub gateways: watch::Sender<Vec<SocketAddrV4>>,
    /// New shortcuts to those at this node's address.
    pub shortcuts: mpsc::Receiver<Shortcut>,
    /// The way to the cores, if groups are channels.
    pub way: Option<Way>,
}

/// Serves in a thread of its own, until this is dropped.
#[derive(Debug)]
pub struct GatewayWorker {
    orders: mpsc::Sender<ThreadOrder>,
    letters: mpsc::Sender<(Incarnation, Bytes)>,
}

/// An order of the node to the thread.
enum ThreadOrder {
    /// To close all clients within a time, and to tell when that is done.
    Drain(Duration, oneshot::Sender<()>),
    /// To go by other settings of groups.
    Follow(Box<Rooms>),
}

/// Brings letters to other nodes. They may get lost.
pub trait Mail: Send + Sync {
    /// Never waits. Returns whether the letter is on its way.
    fn send(&self, to: Incarnation, letter: Bytes) -> bool;
}

/// Takes letters of other nodes, as [`Mail`] brings them.
pub type Mailbox = Arc<dyn Fn(Incarnation, Bytes) + Send + Sync>;

impl GatewayWorker {
    /// Begins to serve.
    pub fn start(
        settings: GatewayWorkerSettings,
        sockets: Sockets,
        parts: Parts,
    ) -> io::Result<Self> {
        let (orders, asked) = mpsc::channel(ORDERS_MAX);
        let (letters, post) = mpsc::channel(LETTERS_MAX);
        let (built, begun) = sync_channel(1);
        tasks::thread("gatewayworker".to_owned(), move || {
            let (begun, error) = match begin(sockets, settings.linger) {
                Ok(begun) => (Some(begun), Ok(())),
                Err(error) => (None, Err(error)),
            };
            let _heard = built.send(error);
            if let Some((runtime, listeners)) = begun {
                runtime.block_on(serve(settings, listeners, parts, (asked, post)));
            }
        })?;
        begun.recv().map_err(|_| io::Error::other("the thread for GatewayWorker has ended"))??;
        Ok(Self { orders, letters })
    }

    /// Stops accepting clients, closes all connections, spread evenly over `over`, and returns when all are gone.
    pub async fn drain(&self, over: Duration) {
        let (done, drained) = oneshot::channel();
        // Errors mean that the thread has ended, with all connections.
        let _ended = self.orders.send(ThreadOrder::Drain(over, done)).await;
        let _ended = drained.await;
    }

    /// Goes by other settings of the channels that are groups. Without effect if there were none at the start.
    pub async fn follow(&self, rooms: Rooms) {
        // An error means that the thread has ended.
        let _ended = self.orders.send(ThreadOrder::Follow(Box::new(rooms))).await;
    }

    /// Takes letters of other nodes.
    pub fn mailbox(&self) -> Mailbox {
        // The thread ends when nobody can write to it any more.
        let letters = self.letters.downgrade();
        Arc::new(move |from, letter| {
            if let Some(letters) = letters.upgrade() {
                // Without room it is lost, and the other node writes again.
                let _lost = letters.try_send((from, letter));
            }
        })
    }
}

/// The listeners for clients and for PHP processes, and the runtime to which they belong.
fn begin(sockets: Sockets, linger: Duration) -> io::Result<(LocalRuntime, [TcpListener; 2])> {
    let runtime = linger::runtime(linger.max(pace::LINGER))?;
    let entered = runtime.enter();
    let listen = |socket: std::net::TcpListener| {
        socket.set_nonblocking(true)?;
        TcpListener::from_std(socket)
    };
    let listeners = [listen(sockets.clients)?, listen(sockets.workers)?];
    drop(entered);
    Ok((runtime, listeners))
}

async fn serve(
    settings: GatewayWorkerSettings,
    [clients, workers]: [TcpListener; 2],
    Parts { here, turnstile, memory, mail, mut cluster, gateways, mut shortcuts, way }: Parts,
    (mut orders, mut post): (mpsc::Receiver<ThreadOrder>, mpsc::Receiver<(Incarnation, Bytes)>),
) {
    let looks = settings.pings.pause();
    for register in &settings.registers {
        let told = announce(*register, settings.node, settings.secret.clone());
        tasks::here::part("register", told);
    }
    let (bridge, mailbox) =
        way.map(|way| Bridge::new(way, settings.node, turnstile.clone())).unzip();
    let addresses = Addresses::new(settings.node, gateways);
    let hall = Hall::new(settings, addresses, turnstile, memory, bridge, (here, mail));
    let regularly = |name, pause, work| {
        tasks::here::part(name, every(Some(pause), hall.clone(), work));
    };
    tasks::here::part("answers to PHP", settle_after_turns(hall.clone()));
    if let Some(mailbox) = mailbox {
        tasks::here::part("channels of PHP", hear_cores(hall.clone(), mailbox));
        regularly("questions of PHP", ASK_PAUSE, Hall::ask_cores_again);
    }
    let accepts =
        tasks::here::errand("door of PHP clients", accept(clients, hall.clone(), serve_client));
    tasks::here::part("door of PHP workers", accept_workers(workers, hall.clone()));
    // Without pings it ends at once.
    tasks::here::errand("pings of PHP clients", every(looks, hall.clone(), Hall::look));
    regularly("pings of PHP workers", WORKER_PING_PAUSE, Hall::ping_workers);
    // After each turn, letters are written, too.
    regularly("letters of PHP", TEND_PAUSE, Hall::look_for_workers);
    regularly("strangers of PHP", TEND_PAUSE, Hall::look_at_strangers);
    tasks::here::part("clients of PHP", entrust(hall.clone(), here, cluster.clone()));
    tasks::here::part("heirs of PHP", inherit(hall.clone(), here, cluster.clone()));
    cluster.mark_changed();
    let mut letters = Vec::with_capacity(LETTERS_AT_ONCE);
    // Every arm is cancel-safe: nothing is taken from a source whose arm isn't chosen.
    loop {
        tokio::select! {
            Ok(()) = cluster.changed() => {
                let known = cluster.borrow_and_update().clone();
                turn(&hall, |hall| hall.set_cluster(known, here));
            }
            1.. = post.recv_many(&mut letters, LETTERS_AT_ONCE) => turn(&hall, |hall| {
                letters.drain(..).for_each(|(from, letter)| hall.read_letter(from, &letter));
            }),
            Some(shortcut) = shortcuts.recv() => serve_shortcut(&hall, shortcut),
            order = orders.recv() => match order {
                Some(ThreadOrder::Follow(rooms)) => {
                    if let Some(bridge) = &mut hall.borrow_mut().bridge {
                        bridge.set_rooms(*rooms);
                    }
                }
                Some(ThreadOrder::Drain(over, done)) => {
                    accepts.abort();
                    tasks::here::errand("end of PHP clients", close_all(hall.clone(), over, done));
                }
                None => return,
            },
        }
    }
}

async fn accept(listener: TcpListener, hall: HallRef, serve: fn(&HallRef, TcpStream, SocketAddr)) {
    loop {
        match listener.accept().await {
            Ok((socket, from)) => serve(&hall, socket, from),
            Err(error) => {
                tracing::debug!(%error, "gatewayworker.accept_failed");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Does something again and again.
async fn every(pause: Option<Duration>, hall: HallRef, work: fn(&mut Hall)) {
    let Some(pause) = pause else { return };
    let mut ticks = interval(pause);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The first tick comes at once.
    ticks.tick().await;
    loop {
        ticks.tick().await;
        turn(&hall, work);
    }
}

/// Accepts PHP processes as soon as this node knows the others. Before that, their commands would reach only clients here.
async fn accept_workers(listener: TcpListener, hall: HallRef) {
    let _late = timeout(JOIN_TIMEOUT, others_are_known(&hall)).await;
    accept(listener, hall, serve_link).await;
}

/// Closes the connections of all clients.
async fn close_all(hall: HallRef, over: Duration, done: oneshot::Sender<()>) {
    let steps = (over.as_millis() / CLOSE_PAUSE.as_millis()).max(1) as usize;
    let count = turn(&hall, |hall| hall.close_some(0)).div_ceil(steps).max(1);
    while turn(&hall, |hall| hall.close_some(count)) > 0 {
        sleep(CLOSE_PAUSE).await;
    }
    let _late = timeout(LAST_WAIT, clients_are_gone(&hall)).await;
    turn(&hall, |hall| {
        hall.lose_clients();
        hall.tell_of_the_gone();
    });
    // Workers hear of the last ones before the node may end, and so does the keeper. It would tell workers a second time.
    settle(&hall);
    let _late = timeout(KEEPER_TIMEOUT, keeper_knows_all(&hall)).await;
    let _gave_up = done.send(());
}
