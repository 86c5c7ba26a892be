//! The hall: all sockets of clients and PHP processes, on one thread. It reads what comes, lets the parts without
//! sockets decide, and writes what they say. It never waits.
//!
//! Everything happens in turns: a turn handles what one socket brought. When all tasks that were ready have had their
//! turns, it answers questions, and writes to each socket once.
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::bridge::Bridge;
use super::directory::Directory;
use super::register::Addresses;
use super::siblings::Siblings;
use super::{GatewayWorkerSettings, Mail};
use crate::gateway::Turnstile;
use crate::memory::Memory;
use crate::protocol::ids::Incarnation;
use crate::tasks;

mod absence;
mod arrivals;
mod bridge;
mod clients;
mod hearing;
mod keeping;
mod letters;
mod link;
mod links;
mod looks;
mod opening;
mod orders;
mod questions;
mod shortcuts;
mod siblings;
mod writes;

use absence::Absence;
pub(super) use bridge::hear_cores;
pub use clients::CLIENT_UNSENT_MAX;
use clients::Clients;
pub(super) use hearing::{clients_are_gone, serve as serve_client};
use keeping::{KeeperReports, KeptClients};
pub(super) use keeping::{entrust, inherit, keeper_knows_all};
use letters::Letters;
pub use links::LINKS_MAX;
use links::PhpLinks;
pub use looks::Pings;
pub(super) use orders::serve as serve_link;
use questions::OpenQuestions;
use shortcuts::OpenShortcuts;
pub(super) use shortcuts::serve as serve_shortcut;
pub(super) use siblings::others_are_known;
use writes::Writes;

/// Bytes that are read at once.
const READ_BYTES: usize = 64 * 1024;
/// With more bytes to write, a turn writes them itself. Otherwise they could be too many for a client, though it reads.
const DUE_BYTES_MAX: usize = 256 * 1024;
/// After so long without a word, the system asks whether the other host is still there.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// See the module.
pub(super) struct Hall {
    settings: GatewayWorkerSettings,
    turnstile: Turnstile,
    directory: Directory,
    clients: Clients,
    links: PhpLinks,
    /// The other nodes at this one's address.
    siblings: Siblings,
    /// The shortcuts to some of these nodes.
    shortcuts: OpenShortcuts,
    /// Letters to all other nodes.
    letters: Letters,
    /// Questions of workers here that siblings answer, too, and those of siblings.
    questions: OpenQuestions,
    /// Tells this node's keeper about its clients.
    reports: KeeperReports,
    kept: KeptClients,
    /// Clients and events that wait for a worker.
    absence: Absence,
    /// Tells that a worker has come or has read much of what waited for it, that another node has told something, or that
    /// the last client has gone.
    relieved: Rc<Notify>,
    /// Whether this node has found the others.
    joined: bool,
    /// Whether this node leaves. Then siblings choose workers elsewhere, if there are some.
    leaves: bool,
    /// Joins these clients with all others, if the operator wants that.
    pub(super) bridge: Option<Bridge>,
    writes: Writes,
    buffer: Vec<u8>,
    /// The memory that what waits for siblings was last seen to take.
    unsent: usize,
}

pub(super) type HallRef = Rc<RefCell<Hall>>;

/// The other end of a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Client(u32),
    Link(u64),
    Sibling(Incarnation),
}

impl Hall {
    pub(super) fn new(
        settings: GatewayWorkerSettings,
        addresses: Addresses,
        turnstile: Turnstile,
        memory: Memory,
        bridge: Option<Bridge>,
        (me, mail): (Incarnation, Arc<dyn Mail>),
    ) -> HallRef {
        let mut directory = Directory::default();
        if bridge.is_some() {
            directory.watch();
        }
        let relieved = Rc::<Notify>::default();
        Rc::new(RefCell::new(Self {
            links: PhpLinks::new(settings.secret.clone(), addresses, relieved.clone()),
            settings,
            writes: Writes::new(memory, turnstile.clone()),
            turnstile,
            directory,
            clients: Clients::default(),
            siblings: Siblings::new(me),
            shortcuts: OpenShortcuts::default(),
            letters: Letters::new(mail),
            questions: OpenQuestions::default(),
            reports: KeeperReports::default(),
            kept: KeptClients::default(),
            absence: Absence::default(),
            relieved,
            joined: false,
            leaves: false,
            bridge,
            buffer: vec![0; READ_BYTES],
            unsent: 0,
        }))
    }

    /// Writes to a socket now.
    fn flush(&mut self, end: End) {
        match end {
            End::Client(client) => {
                let session = self.directory.session(client);
                if self.clients.flush(client, session, &mut self.writes) {
                    self.lose_client(client);
                }
            }
            End::Link(link) => self.links.flush(link, &mut self.writes),
            End::Sibling(node) => self.shortcuts.flush(node, &mut self.writes),
        }
    }

    /// Ends the connections of those who didn't say in time who they are. To be called every now and then.
    pub(super) fn look_at_strangers(&mut self) {
        let now = Instant::now();
        if self.waits_for_workers() {
            // Clients aren't read meanwhile.
            self.clients.strangers.renew(now);
        }
        while let Some(late) = self.clients.strangers.late(now) {
            self.lose_client(late);
        }
        self.links.refuse_late(now, &mut self.writes);
        self.links.faults.tell_rest();
    }
}

/// Handles something that happened.
pub(super) fn turn<T>(hall: &HallRef, work: impl FnOnce(&mut Hall) -> T) -> T {
    let (result, due_bytes) = {
        let mut hall = hall.borrow_mut();
        let result = work(&mut hall);
        hall.tell_cores();
        hall.writes.stirred.notify_one();
        (result, hall.writes.due_bytes)
    };
    if due_bytes > DUE_BYTES_MAX {
        settle(hall);
    }
    result
}

/// Settles after the turns of all tasks that were ready: the first turn wakes this one, which then stands behind them.
pub(super) async fn settle_after_turns(hall: HallRef) {
    let stirred = hall.borrow().writes.stirred.clone();
    loop {
        stirred.notified().await;
        settle(&hall);
    }
}

/// Answers and writes what follows from the turns so far.
pub(super) fn settle(shared: &HallRef) {
    let hall = &mut *shared.borrow_mut();
    hall.writes.due_bytes = 0;
    loop {
        hall.answer_all();
        hall.write_letters();
        if hall.writes.due.is_empty() {
            break;
        }
        // The last in the list comes first. So siblings hear of a change before a client can tell somebody there.
        hall.writes.due.sort_by_key(|end| matches!(end, End::Sibling(_)));
        while let Some(end) = hall.writes.due.pop() {
            hall.flush(end);
        }
    }
    hall.tell_cores();
    for (end, socket) in hall.writes.blocked.drain(..) {
        tasks::here::single(go_on(shared.clone(), end, socket));
    }
}

/// Writes on when the socket has room.
async fn go_on(hall: HallRef, end: End, socket: Rc<TcpStream>) {
    // An error means that the other side is gone, which the next write finds out.
    let _gone = socket.writable().await;
    drop(socket);
    turn(&hall, |hall| {
        let pipe = match end {
            End::Client(client) => hall.clients.all.get_mut(&client).map(|it| &mut it.pipe),
            End::Link(link) => hall.links.all.get_mut(&link).map(|it| &mut it.pipe),
            End::Sibling(node) => hall.shortcuts.ends.get_mut(&node).map(|it| &mut it.pipe),
        };
        if let Some(pipe) = pipe {
            pipe.unblock();
            hall.writes.add(end, pipe);
        }
    });
}

/// Notices a host that has vanished, though nothing is sent to it.
fn keep_alive(socket: &TcpStream) {
    let times = TcpKeepalive::new().with_time(SILENCE_MAX).with_interval(SILENCE_MAX / 4);
    // Errors mean that the other side is gone, and reading will tell.
    let _set = SockRef::from(socket).set_tcp_keepalive(&times);
    let _set = socket.set_nodelay(true);
}
