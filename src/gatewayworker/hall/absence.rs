//! The time in which no worker is connected, here or at a sibling, for example because all restart. Clients wait for a
//! while, and `onClose` is kept. When the first worker is back, this node waits a moment for the others: otherwise the
//! first would get all clients.
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::Hall;
use super::writes::Writes;
use crate::gatewayworker::keeping::KeptClient;

/// How long a client waits for a worker.
pub(super) const WORKER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between the first worker that comes and the first event for it.
const GATHER_PAUSE: Duration = Duration::from_millis(250);
/// Workers that take their time for `onClose` hold up living clients for so long.
const TELLING_MAX: Duration = Duration::from_secs(1);
/// Bytes that may be kept for workers.
const KEPT_BYTES_MAX: usize = 64 << 20;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Absence {
    /// Since when; `None` if there are workers.
    since: Option<Instant>,
    /// When the first one came back.
    over: Option<Instant>,
    /// Clients of this node that are gone, and of which no worker has heard.
    pub(super) gone: BTreeMap<u32, KeptClient>,
    /// `onClose` for clients of siblings.
    closes: Vec<(u32, Bytes)>,
    /// The memory that these take.
    bytes: usize,
}

impl Absence {
    /// Whether workers have been away, and not all of them are back.
    pub(super) fn is_on(&self) -> bool {
        self.since.is_some()
    }

    /// Keeps a client's `onClose` until there is a worker for it. The keeper goes on knowing the client, and sees to it
    /// if this node dies. False if there is no room.
    pub(super) fn keep_gone(&mut self, known: KeptClient, writes: &mut Writes) -> bool {
        self.since.get_or_insert_with(Instant::now);
        let may = self.may_keep(known.bytes(), writes);
        if may {
            self.gone.insert(known.client, known);
        }
        may
    }

    /// The same for a client of a sibling.
    pub(super) fn keep_close(&mut self, client: u32, event: Bytes, writes: &mut Writes) {
        if self.may_keep(event.len(), writes) {
            self.closes.push((client, event));
        }
    }

    fn may_keep(&mut self, bytes: usize, writes: &mut Writes) -> bool {
        let now = self.bytes + bytes;
        let may = now <= KEPT_BYTES_MAX && writes.has_room(bytes);
        if may {
            writes.count(&mut self.bytes, now);
        } else {
            tracing::debug!(bytes, "gatewayworker.event_dropped");
        }
        may
    }
}

impl Hall {
    /// Whether events can be brought to workers now.
    pub(super) fn has_workers(&self) -> bool {
        !self.absence.is_on() && self.links.router.any(&self.siblings).is_some()
    }

    /// Whether workers are away, and clients wait for them.
    pub(super) fn waits_for_workers(&self) -> bool {
        match &self.absence {
            Absence { over: Some(_), .. } => true,
            Absence { since: Some(since), .. } => since.elapsed() < WORKER_TIMEOUT,
            // Perhaps they have just gone.
            Absence { since: None, .. } => self.links.router.any(&self.siblings).is_none(),
        }
    }

    /// Notices that workers have gone or come. To be called every now and then.
    pub(in crate::gatewayworker) fn look_for_workers(&mut self) {
        if self.clients.are_closed && self.clients.all.is_empty() {
            // The keeper sees to the rest, and would tell workers a second time.
            return;
        }
        let now = Instant::now();
        let are_there = self.links.router.any(&self.siblings).is_some();
        let Absence { since, over, .. } = &mut self.absence;
        if !are_there {
            *over = None;
            if now - *since.get_or_insert(now) >= WORKER_TIMEOUT {
                // Clients wait no more.
                self.relieved.notify_waiters();
            }
            return;
        }
        if since.is_none() {
            return self.tell_of_the_gone();
        }
        let over = now - *over.get_or_insert(now);
        if over < GATHER_PAUSE {
            return;
        }
        // Before the same people come back, unless it takes long.
        self.tell_of_the_gone();
        if self.absence.bytes == 0 || over >= TELLING_MAX {
            (self.absence.since, self.absence.over) = (None, None);
            self.relieved.notify_waiters();
        }
    }

    /// Tells workers that have time of clients that are gone.
    pub(in crate::gatewayworker) fn tell_of_the_gone(&mut self) {
        while self.absence.bytes > 0 {
            let turn = self.absence.gone.len() + self.absence.closes.len();
            let server = self.links.server_with_time(turn, &self.siblings);
            let Some(server) = server else { return };
            let left = if let Some((client, known)) = self.absence.gone.pop_first() {
                self.bring_event(server, client, known.close_event(self.settings.node));
                self.reports.note(client);
                self.absence.bytes - known.bytes()
            } else if let Some((client, event)) = self.absence.closes.pop() {
                let left = self.absence.bytes - event.len();
                self.bring_event(server, client, event);
                left
            } else {
                0
            };
            self.writes.count(&mut self.absence.bytes, left);
        }
    }
}
