//! Watches the node's memory: counts what the program and its connections take, and tells peers and
//! the log whether there is room for more data that must be kept. The cores decide what to refuse.
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use crate::gateway::GatewayStats;
use crate::memory::{Headroom, Memory, MemoryPart};

/// The part of the program that events of this file name in the log. `log.level` selects them by it.
const LOG: &str = "orbweb::node::room";
/// How often the memory is checked.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How many checks in a row must find enough room before the log says so. A node that stays near
/// its bound is thus logged once.
const QUIET_LOOKS: u32 = 300;
/// Bytes that the program takes by itself: code, threads, links, the table of slots.
const PROGRAM_BYTES: u64 = 24 << 20;
/// Bytes that a connection takes while nothing waits for it.
const CONNECTION_BYTES: u64 = 6 << 10;

/// See the module.
pub struct MemoryWatch {
    memory: Memory,
    gateway: Arc<GatewayStats>,
    /// Tells peers, if there is a mesh.
    peers: Option<watch::Sender<Headroom>>,
    news: RoomLog,
}

impl MemoryWatch {
    /// Watches `memory`, and tells `peers` whether there is room, if there is a mesh.
    pub fn new(
        memory: Memory,
        gateway: Arc<GatewayStats>,
        peers: Option<watch::Sender<Headroom>>,
    ) -> Self {
        Self { memory, gateway, peers, news: RoomLog::default() }
    }

    /// Runs until it is aborted.
    pub async fn run(mut self) {
        let mut look = interval(LOOK_EVERY);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            look.tick().await;
            let connections = self.gateway.connections.get() * CONNECTION_BYTES;
            self.memory.set(MemoryPart::Process, PROGRAM_BYTES + connections);
            let room = self.memory.room();
            if let Some(peers) = &self.peers {
                peers.send_if_modified(|told| std::mem::replace(told, room) != room);
            }
            match self.news.observe(room) {
                Some(true) => self.tell_refusing(),
                Some(false) => tracing::info!(target: LOG, "memory.enough"),
                None => {}
            }
        }
    }

    fn tell_refusing(&self) {
        let megabytes = |part| self.memory.used_by(part) >> 20;
        tracing::warn!(
            target: LOG,
            memory_max_mib = self.memory.max() >> 20,
            held_mib = megabytes(MemoryPart::Held),
            waiting_mib = megabytes(MemoryPart::Waiting),
            unsent_mib = megabytes(MemoryPart::Unsent),
            arriving_mib = megabytes(MemoryPart::Arriving),
            strangers_mib = megabytes(MemoryPart::Strangers),
            messages_mib = megabytes(MemoryPart::Messages),
            clients_mib = megabytes(MemoryPart::Clients),
            process_mib = megabytes(MemoryPart::Process),
            help = "publications to channels with history are refused with error 507 until some have \
                    expired: raise `memory_max`, add nodes, or lower `history_size` or `history_ttl`",
            "memory.short"
        );
    }
}

/// Decides which changes of the room are worth logging.
#[derive(Default)]
struct RoomLog {
    /// Whether the log was last told that there is little room.
    told: bool,
    /// How many checks in a row have found enough room.
    enough: u32,
}

impl RoomLog {
    /// `Some(true)` if the node has begun to refuse data, `Some(false)` if it takes everything
    /// again, `None` if there is nothing to log.
    fn observe(&mut self, room: Headroom) -> Option<bool> {
        self.enough = if !room.is_short() { self.enough.saturating_add(1) } else { 0 };
        let refuses = match self.told {
            false => room.is_short(),
            true => self.enough < QUIET_LOOKS,
        };
        (std::mem::replace(&mut self.told, refuses) != refuses).then_some(refuses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_told_once_however_often_it_changes() {
        let mut news = RoomLog::default();
        assert_eq!(news.observe(Headroom::Enough), None);
        assert_eq!(news.observe(Headroom::Little), Some(true));
        for _ in 0..10 {
            assert_eq!(news.observe(Headroom::Enough), None);
            assert_eq!(news.observe(Headroom::No), None);
        }
        let quiet: Vec<_> = (0..QUIET_LOOKS).map(|_| news.observe(Headroom::Enough)).collect();
        assert_eq!(quiet.iter().flatten().collect::<Vec<_>>(), [&false]);
        assert_eq!(quiet.last(), Some(&Some(false)));
    }
}
