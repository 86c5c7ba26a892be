//! The engine: the one task that runs the cores. It takes events from the shells' mailbox and frames from the
//! links, and carries out the cores' actions in order. It decides nothing but when other tasks have their
//! turn: gossip and links may be on its thread.
use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use arc_swap::ArcSwap;
use smallvec::SmallVec;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::yield_now;
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::delivery::event::{Action, Event, OutgoingFrame, StateMachineStatus, TICK_MS};
use crate::delivery::state_machine::StateMachine;
use crate::mailbox::{ShardMessage, ShardSender, SharedDelivery, SharedStateMachine};
use crate::memory::{MemoryBudget, MemoryCategory};
use crate::peers::{PeerEvent, Peers};
use crate::protocol::backend::EventBatch;
use crate::protocol::ids::Incarnation;
use crate::protocol::message::Recover;
use crate::protocol::peer::{PeerFrame, Query};
use crate::protocol::time::Millis;
use crate::protocol::value::ValueQuery;
use crate::tasks::lock;
use crate::traces::Tracer;

/// Events taken from a queue at once; their actions are carried out before the next are taken.
const EVENT_BATCH_SIZE: usize = 256;
/// How long the cores handle events of one queue before the next queue has its turn, and how long the engine
/// runs before other tasks of its thread do. Most events take some microseconds.
const TIME_SLICE_MS: u64 = 2;
/// Ticks between two updates of the status.
const STATUS_INTERVAL_TICKS: u64 = 4;
/// While all slots have their copies, one count of copies is skipped for every so many slots that have data.
const SLOTS_PER_SKIPPED_REPORT: u64 = 1_024;

/// How far the node has come in joining or leaving, as the cores say.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// It has a copy of all that it will own.
    pub caught_up: bool,
    /// It owns nothing more and nobody needs it.
    pub drained: bool,
}

/// News from the links for the node, not for the cores.
#[derive(Debug)]
pub enum LinkNotification {
    /// This node was refused, and trying again can't help.
    Refused(String),
    /// Another node has sent a frame that isn't for the cores; see [`PeerFrame::is_for_io_layer`].
    Frame {
        /// The sender.
        from: Incarnation,
        /// The frame.
        frame: Box<PeerFrame>,
    },
}

/// Work on the cores that isn't an event.
type EngineCall = Box<dyn FnOnce(&mut StateMachine, Millis) + Send>;

/// Lets the node look at the cores, or change them, between two events.
#[derive(Clone)]
pub struct EngineHandle(mpsc::Sender<EngineCall>);

impl EngineHandle {
    /// A visitor, and the visits for the engine.
    pub fn new() -> (Self, mpsc::Receiver<EngineCall>) {
        let (calls, receiver) = mpsc::channel(1);
        (Self(calls), receiver)
    }

    /// Does the work as soon as the engine has its turn. `None` if it has ended.
    pub async fn call<T: Send + 'static>(
        &self,
        f: impl FnOnce(&mut StateMachine, Millis) -> T + Send + 'static,
    ) -> Option<T> {
        let (done, result) = oneshot::channel();
        let call = move |machine: &mut StateMachine, now: Millis| {
            // Sending fails if the visitor doesn't wait any more.
            let _ignored = done.send(f(machine, now));
        };
        self.0.send(Box::new(call)).await.ok()?;
        result.await.ok()
    }
}

/// Everything that the engine is connected to.
pub struct Engine {
    /// The cores.
    pub state_machine: SharedStateMachine,
    /// Events from the shells and the node.
    pub mailbox: mpsc::Receiver<Event>,
    /// Work on the cores that isn't an event.
    pub calls: mpsc::Receiver<EngineCall>,
    /// Links, if there is a mesh.
    pub peers: Option<Peers>,
    /// Events from the links; closed if there is no mesh.
    pub peer_events: mpsc::Receiver<PeerEvent>,
    /// The gateway's shards and, last, the API's, in the order of their ids.
    pub shards: Vec<ShardSender>,
    /// Takes what isn't for the cores.
    pub notifications: mpsc::Sender<LinkNotification>,
    /// Takes events for the operator's backend; `None` = it wants none. The answer is [`Event::WebhooksAcked`].
    pub webhooks: Option<mpsc::Sender<EventBatch>>,
    /// Wakes the task that writes to the disk.
    pub disk_writer: Arc<Notify>,
    /// Tells the node how far it has come.
    pub progress: watch::Sender<Progress>,
    /// The cores' status, updated some times a second.
    pub status: Arc<ArcSwap<StateMachineStatus>>,
    /// The clock.
    pub clock: fn() -> Millis,
    /// The node's memory.
    pub memory: MemoryBudget,
    /// Follows some publications.
    pub tracer: Tracer,
}

/// Events that wait for the cores, each queue in order.
struct EventQueues {
    tick: Interval,
    tick_due: bool,
    frames: VecDeque<Event>,
    requests: VecDeque<Event>,
    links_open: bool,
    /// The mailbox's senders are gone.
    mailbox_closed: bool,
    /// The cores have more to do without any event.
    searching: bool,
    from_links: Vec<PeerEvent>,
    from_mailbox: Vec<Event>,
    /// Always empty between two turns. Its room serves the next one.
    actions: Vec<Action>,
}

impl EventQueues {
    fn new(links_open: bool) -> Self {
        let mut tick = interval(Duration::from_millis(TICK_MS));
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            tick,
            tick_due: false,
            frames: VecDeque::new(),
            requests: VecDeque::new(),
            links_open,
            mailbox_closed: false,
            searching: false,
            from_links: Vec::new(),
            from_mailbox: Vec::new(),
            actions: Vec::new(),
        }
    }

    fn is_empty(&self) -> bool {
        !self.tick_due && self.frames.is_empty() && self.requests.is_empty()
    }
}

/// The events that the cores have handled in one go.
#[derive(Default)]
struct BatchSummary {
    events: usize,
    /// Whether the view has changed.
    view_changed: bool,
    /// The times of the first and the last event. They show how long it took, without another look at the
    /// clock.
    time_span: Option<(Millis, Millis)>,
}

impl Engine {
    /// Runs until the mailbox's senders are gone.
    pub async fn run(mut self) {
        let mut queues = EventQueues::new(self.peers.is_some());
        let mut ticks = 0_u64;
        // When the engine handled its first event since other tasks had their turn.
        let mut slice_start = None;
        loop {
            poll_fn(|context| {
                let poll = self.poll_events(&mut queues, context);
                slice_start = slice_start.filter(|_| poll.is_ready());
                poll
            })
            .await;
            if queues.mailbox_closed && queues.requests.is_empty() {
                return;
            }
            let tick_due = queues.tick_due;
            ticks += u64::from(tick_due);
            let BatchSummary { events, view_changed, time_span } = self.handle_batch(&mut queues);
            if tick_due {
                self.update_memory_accounting();
            }
            if view_changed || tick_due && ticks.is_multiple_of(STATUS_INTERVAL_TICKS) {
                self.update_status(if view_changed { 0 } else { ticks / STATUS_INTERVAL_TICKS });
            }
            // Shards may be on this thread, and need time to take what they were handed.
            let slice_expired = |(first, last): (Millis, Millis)| {
                last.since(*slice_start.get_or_insert(first)) >= TIME_SLICE_MS
            };
            if events >= EVENT_BATCH_SIZE || time_span.is_some_and(slice_expired) {
                yield_now().await;
                slice_start = None;
            }
        }
    }

    /// Takes what has come from each source whose queue is empty.
    fn poll_events(&mut self, queues: &mut EventQueues, context: &mut Context<'_>) -> Poll<()> {
        queues.tick_due |= queues.tick.poll_tick(context).is_ready();
        while let Poll::Ready(Some(call)) = self.calls.poll_recv(context) {
            call(&mut lock(&self.state_machine), (self.clock)());
        }
        if queues.links_open && queues.frames.is_empty() {
            let events = &mut queues.from_links;
            if let Poll::Ready(received) =
                self.peer_events.poll_recv_many(context, events, EVENT_BATCH_SIZE)
            {
                queues.links_open = received > 0;
                for event in queues.from_links.drain(..) {
                    self.enqueue_link_event(event, &mut queues.frames);
                }
            }
        }
        if queues.requests.is_empty() && !queues.mailbox_closed {
            let events = &mut queues.from_mailbox;
            if let Poll::Ready(received) =
                self.mailbox.poll_recv_many(context, events, EVENT_BATCH_SIZE)
            {
                queues.mailbox_closed = received == 0;
                queues.requests.extend(queues.from_mailbox.drain(..));
            }
        }
        match queues.is_empty() && !queues.mailbox_closed && !queues.searching {
            true => Poll::Pending,
            false => Poll::Ready(()),
        }
    }

    /// Lets the cores handle what waits: due work first, then each queue for a moment.
    fn handle_batch(&self, queues: &mut EventQueues) -> BatchSummary {
        let mut actions = std::mem::take(&mut queues.actions);
        let (mut machine, mut summary) = (lock(&self.state_machine), BatchSummary::default());
        if std::mem::take(&mut queues.tick_due) {
            machine.handle(Event::Tick, (self.clock)(), &mut actions);
        }
        for queue in [&mut queues.frames, &mut queues.requests] {
            let mut started_at = None;
            while let Some(mut event) = queue.pop_front() {
                self.divert_frontend_frames(&mut event, &mut actions);
                // A new view changes which slots this node owns, and the status must show that at once.
                summary.view_changed |= matches!(event, Event::ClusterState(_));
                // This process can be held up between two events, and the cores must notice it.
                let now = (self.clock)();
                let is_last = now.since(*started_at.get_or_insert(now)) >= TIME_SLICE_MS;
                let spans = self.tracer.start_event_spans(&event, &machine);
                match (event, queue.front()) {
                    (Event::Request(request), Some(Event::Request(_))) if !is_last => {
                        machine.handle_batched(request, now, &mut actions);
                    }
                    (event, _) => machine.handle(event, now, &mut actions),
                }
                spans.into_iter().for_each(|span| span.end(false));
                summary.events += 1;
                summary.time_span =
                    summary.time_span.map_or(Some((now, now)), |(first, _)| Some((first, now)));
                if is_last {
                    break;
                }
            }
        }
        if machine.is_searching() {
            let now = (self.clock)();
            machine.handle(Event::ContinueSearch, now, &mut actions);
            summary.time_span =
                summary.time_span.map_or(Some((now, now)), |(first, _)| Some((first, now)));
        }
        queues.searching = machine.is_searching();
        drop(machine);
        for action in actions.drain(..) {
            self.execute(action);
        }
        actions.shrink_to(EVENT_BATCH_SIZE);
        queues.actions = actions;
        summary
    }

    fn enqueue_link_event(&self, event: PeerEvent, queue: &mut VecDeque<Event>) {
        match event {
            PeerEvent::Up { id, .. } => queue.push_back(Event::LinkUp(id.incarnation)),
            PeerEvent::Down { id, .. } => queue.push_back(Event::LinkDown(id.incarnation)),
            PeerEvent::Frames { from, frames } => {
                let batches = split_frames(frames).into_iter();
                queue.extend(batches.map(|frames| Event::Frames { from, frames }));
            }
            PeerEvent::Refused { by, reason, fatal } => {
                if fatal {
                    self.notify_node(LinkNotification::Refused(format!(
                        "{by} refused this node: {reason}"
                    )));
                }
            }
        }
    }

    /// Tells the node the frames that aren't for the cores, after it has carried out what earlier ones led to.
    fn divert_frontend_frames(&self, event: &mut Event, actions: &mut Vec<Action>) {
        let Event::Frames { from, frames } = event else { return };
        for frame in frames.extract_if(.., |frame| frame.is_for_io_layer()) {
            actions.drain(..).for_each(|action| self.execute(action));
            self.notify_node(LinkNotification::Frame { from: *from, frame: frame.into() });
        }
    }

    /// Tells the node how much memory the cores use, and the cores how much they may use.
    fn update_memory_accounting(&self) {
        let mut machine = lock(&self.state_machine);
        let usage = machine.usage();
        self.memory.set_used(MemoryCategory::Stored, usage.stored_bytes);
        self.memory.set_used(MemoryCategory::Pending, usage.queued_bytes);
        self.memory.set_headroom(usage.headroom);
        machine.set_memory_limit(self.memory.storage_capacity());
    }

    /// `number` counts the updates that are due by time. It is 0 for one that must be complete.
    fn update_status(&self, number: u64) {
        let (machine, previous) = (lock(&self.state_machine), self.status.load());
        let (slots_with_data, _) = machine.ownership().sizes();
        // The roles are counted anew after each promise.
        let same_roles = Arc::ptr_eq(&previous.owned_ranges, &machine.ownership().roles().ranges);
        let is_stable = same_roles
            && previous.replication.is_fully_replicated()
            && previous.slots_claiming == 0;
        let is_due = !is_stable
            || number.is_multiple_of(1 + slots_with_data as u64 / SLOTS_PER_SKIPPED_REPORT);
        let status = if is_due {
            machine.status()
        } else {
            machine.status_with_report(previous.replication)
        };
        self.status.store(Arc::new(status));
    }

    fn execute(&self, action: Action) {
        match action {
            Action::Send(outgoing) => self.send(&outgoing),
            Action::Reply { to, reply } => {
                if let Some(shard) = self.shards.get(usize::from(to.shard.0)) {
                    shard.push(ShardMessage::Reply { number: to.number, reply });
                }
            }
            Action::Deliver { shards, delivery } => {
                let shared = SharedDelivery::new(delivery, shards.len());
                for shard in shards {
                    if let Some(shard) = self.shards.get(usize::from(shard.0)) {
                        shard.push(ShardMessage::Deliver(shared.clone()));
                    }
                }
            }
            Action::Echo { shard, inbox: channel, remote_id: of } => {
                if let Some(shard) = self.shards.get(usize::from(shard.0)) {
                    shard.push(ShardMessage::Echo { channel, remote_id: of });
                }
            }
            Action::DispatchWebhooks(batch) => {
                // If there is no room, the cores tell them again later.
                if let Some(webhooks) = &self.webhooks
                    && webhooks.try_send(batch).is_err()
                {
                    tracing::debug!("backend.events.delayed");
                }
            }
            Action::SyncJournal => self.disk_writer.notify_one(),
            Action::Drained => self.progress.send_modify(|progress| progress.drained = true),
            Action::CaughtUp => self.progress.send_modify(|progress| progress.caught_up = true),
        }
    }

    fn send(&self, OutgoingFrame { to, lane, frame }: &OutgoingFrame) {
        let Some(peers) = &self.peers else { return };
        // The links count the frames that they drop. The cores notice a loss by their own numbers.
        if let Err(error) = peers.send(to, *lane, frame) {
            tracing::error!(%error, "frame.not_encoded");
        }
    }

    /// Drops the news if the queue is full: a node whose question is lost asks again.
    fn notify_node(&self, notification: LinkNotification) {
        if self.notifications.try_send(notification).is_err() {
            tracing::debug!("link_news.dropped");
        }
    }
}

/// Cuts frames behind each question whose answer may be long, so that the engine can pause between two such
/// questions. Also cuts them before a frame that passes the cores by, so that it doesn't overtake earlier ones.
fn split_frames(mut frames: Vec<PeerFrame>) -> SmallVec<[Vec<PeerFrame>; 1]> {
    let mut batches = SmallVec::new();
    let in_order = frames.is_sorted_by_key(|frame| !frame.is_for_io_layer());
    if !in_order || frames.iter().any(is_expensive) {
        let mut batch: Vec<PeerFrame> = Vec::new();
        for frame in std::mem::take(&mut frames) {
            if frame.is_for_io_layer() && batch.last().is_some_and(|last| !last.is_for_io_layer()) {
                batches.push(std::mem::take(&mut batch));
            }
            let expensive = is_expensive(&frame);
            batch.push(frame);
            if expensive {
                batches.push(std::mem::take(&mut batch));
            }
        }
        frames = batch;
    }
    if !frames.is_empty() {
        batches.push(frames);
    }
    batches
}

fn is_expensive(frame: &PeerFrame) -> bool {
    let PeerFrame::Query { query, .. } = frame else { return false };
    match query {
        Query::History(_) | Query::Presence | Query::Resume(_) => true,
        Query::Subscribe { recover, .. } => *recover != Recover::No,
        Query::Values(query) => matches!(query, ValueQuery::List { .. }),
        Query::PresenceStats
        | Query::User
        | Query::Attributes(_)
        | Query::Fanout(_)
        | Query::Gateways => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::channel::{Channel, ChannelOptions};
    use crate::protocol::ids::{Epoch, Slot};

    fn query_frame(number: u64, query: Query) -> PeerFrame {
        let (slot, epoch, options) = (Slot(0), Epoch::NONE, ChannelOptions::default());
        let channel = Channel::parse("room").expect("a name");
        PeerFrame::Query { number, slot, epoch, channel, options, query }
    }

    #[test]
    fn frames_are_split_after_expensive_queries_and_stay_in_order() {
        let kinds = [Query::User, Query::Presence, Query::Presence, Query::PresenceStats];
        let frames: Vec<PeerFrame> =
            (0..).zip(kinds).map(|(n, query)| query_frame(n, query)).collect();
        let batches = split_frames(frames.clone());
        assert_eq!(batches.iter().map(Vec::len).collect::<Vec<_>>(), [2, 1, 1]);
        assert_eq!(batches.concat(), frames);
        assert_eq!(split_frames(frames[..1].to_vec())[..], [frames[..1].to_vec()]);
        assert!(split_frames(vec![]).is_empty());
    }

    #[test]
    fn frames_that_bypass_the_state_machine_overtake_no_others() {
        let for_machine = |number| query_frame(number, Query::User);
        let for_frontend = |number| PeerFrame::Inspect { number };
        let frames =
            vec![for_frontend(0), for_machine(1), for_frontend(2), for_frontend(3), for_machine(4)];
        let batches = split_frames(frames.clone());
        assert_eq!(batches.iter().map(Vec::len).collect::<Vec<_>>(), [2, 3]);
        assert_eq!(batches.concat(), frames);
    }
}
