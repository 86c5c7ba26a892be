//! Gives each backend its part of what the cores tell, and tells the cores once all backends have taken their parts. If a
//! batch comes again, because one backend takes long, the others aren't told it again.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::mpsc;

use super::backlog::{Finished, NewsLine};
use super::desk::{NewsBatch, TakenBatch};
use super::reports::{REPORTS, ReportBatch, Reports};
use super::{NewsForm, now_ms};
use crate::delivery::event::Event;
use crate::hooks::Backend;
use crate::mailbox::CoreSender;
use crate::protocol::backend::{BackendEvent, EventBatch, EventKind};
use crate::protocol::ids::Slot;
use crate::protocol::time::WallClock;

/// The way to one backend.
#[derive(Debug)]
pub(super) struct Outbox {
    batches: mpsc::Sender<NewsBatch>,
    form: Arc<dyn NewsForm>,
    backend: Arc<Backend>,
    /// The name of its reports, if it gets any.
    reports: Option<Arc<str>>,
    /// Whether it hasn't taken the last reports yet.
    is_reporting: bool,
}

impl Outbox {
    pub(super) fn new(
        batches: mpsc::Sender<NewsBatch>,
        form: Arc<dyn NewsForm>,
        backend: Arc<Backend>,
        reports: Option<Arc<str>>,
    ) -> Self {
        Self { batches, form, backend, reports, is_reporting: false }
    }
}

/// A batch of the cores that not all backends have taken.
#[derive(Debug, Default)]
struct OpenBatch {
    number: u64,
    /// By the number of the backend.
    parts: BTreeMap<usize, BatchPart>,
}

/// The events of a batch for one backend.
#[derive(Debug, Default)]
struct BatchPart {
    sent: Vec<Arc<str>>,
    taken: BTreeSet<Arc<str>>,
}

/// The cores have ended.
struct CoresEnded;

/// See the module.
pub(super) struct Distributor {
    batches: mpsc::Receiver<EventBatch>,
    outboxes: Vec<Outbox>,
    taken: mpsc::Receiver<TakenBatch>,
    open: BTreeMap<Slot, OpenBatch>,
    reports: Reports,
    core: CoreSender,
    wall: WallClock,
}

impl Distributor {
    pub(super) fn new(
        batches: mpsc::Receiver<EventBatch>,
        outboxes: Vec<Outbox>,
        taken: mpsc::Receiver<TakenBatch>,
        reports: Reports,
        core: CoreSender,
        wall: WallClock,
    ) -> Self {
        Self { batches, outboxes, taken, open: BTreeMap::new(), reports, core, wall }
    }

    /// Runs until the cores end.
    pub(super) async fn serve(mut self) {
        while self.turn().await.is_ok() {
            self.outboxes.iter_mut().for_each(|outbox| outbox.report(&self.reports));
        }
    }

    async fn turn(&mut self) -> Result<(), CoresEnded> {
        tokio::select! {
            batch = self.batches.recv() => self.hand_out(batch.ok_or(CoresEnded)?).await,
            Some(TakenBatch { desk, batch }) = self.taken.recv() => self.note(desk, batch).await,
            () = self.reports.come() => Ok(()),
        }
    }

    /// Hands each backend the events that it wants and hasn't taken yet.
    async fn hand_out(
        &mut self,
        EventBatch { slot, number, events }: EventBatch,
    ) -> Result<(), CoresEnded> {
        let now_ms = now_ms(self.wall);
        let open = self.open.entry(slot).or_default();
        open.number = number;
        let mut before = std::mem::take(&mut open.parts);
        for (desk, outbox) in self.outboxes.iter().enumerate() {
            let mut part = before.remove(&desk).unwrap_or_default();
            let lines = events.iter().filter_map(|event| line(event, now_ms, &*outbox.form));
            let (taken, events): (Vec<_>, Vec<_>) =
                lines.partition(|line| part.taken.contains(&line.id));
            part.taken = taken.into_iter().map(|line| line.id).collect();
            part.sent = events.iter().map(|line| line.id.clone()).collect();
            if !events.is_empty() {
                // If there is no room, the cores repeat the batch.
                let _full = outbox.batches.try_send(NewsBatch { slot, number, events });
            }
            open.parts.insert(desk, part);
        }
        self.finish(slot).await
    }

    /// Notes that a backend has taken a batch.
    async fn note(
        &mut self,
        desk: usize,
        Finished { slot, number }: Finished,
    ) -> Result<(), CoresEnded> {
        if slot == REPORTS {
            self.outboxes.get_mut(desk).into_iter().for_each(|outbox| outbox.is_reporting = false);
            return Ok(());
        }
        // An earlier number is that of a batch that has come again since. The desk tells of that one, too.
        let open = self.open.get_mut(&slot).filter(|open| open.number == number);
        let Some(part) = open.and_then(|open| open.parts.get_mut(&desk)) else { return Ok(()) };
        part.taken.extend(part.sent.drain(..));
        self.finish(slot).await
    }

    /// Tells the cores if all backends have taken a batch.
    async fn finish(&mut self, slot: Slot) -> Result<(), CoresEnded> {
        let is_over = |open: &&OpenBatch| open.parts.values().all(|part| part.sent.is_empty());
        let Some(number) = self.open.get(&slot).filter(is_over).map(|open| open.number) else {
            return Ok(());
        };
        self.open.remove(&slot);
        self.core.push(Event::Told { slot, number }).await.map_err(|_| CoresEnded)
    }
}

impl Outbox {
    /// Sends the reports that wait, if the backend has taken the last ones.
    fn report(&mut self, reports: &Reports) {
        let Some(name) = self.reports.as_ref().filter(|_| !self.is_reporting) else { return };
        let Ok(place) = self.batches.try_reserve() else { return };
        let Some(ReportBatch { number, lines: events, dropped }) = reports.take(name) else {
            return;
        };
        if dropped > 0 {
            let why = "events are left out: too many wait for the backend at this node";
            self.backend.note_unused(why);
        }
        self.is_reporting = true;
        place.send(NewsBatch { slot: REPORTS, number, events });
    }
}

/// An event of the cores in the form for a backend.
fn line(event: &BackendEvent, now_ms: u64, form: &dyn NewsForm) -> Option<NewsLine> {
    let time_ms = now_ms.saturating_sub(event.ago_ms);
    let json = form.event(event, time_ms)?;
    Some(NewsLine { id: event.id.as_str().into(), kind: kind(&event.kind), time_ms, json })
}

/// The kind as backends read it.
fn kind(kind: &EventKind) -> &'static str {
    match kind {
        EventKind::Online { .. } => "online",
        EventKind::Offline { .. } => "offline",
        EventKind::Connected { .. } => "connected",
        EventKind::Disconnected { .. } => "disconnected",
        EventKind::Occupied { .. } => "occupied",
        EventKind::Vacated { .. } => "vacated",
        EventKind::Joined { .. } => "joined",
        EventKind::Left { .. } => "left",
        EventKind::Published { .. } => "published",
        EventKind::Dropped { .. } => super::backlog::DROPPED,
    }
}
