//! The engine: the single task that runs the state machine. It receives events from the frontends' mailbox and frames
//! from the links, and passes the resulting actions to the [`Executor`]. It decides only when requests start
//! (`admission`), and how to share its thread with gossip and links: it yields between batches.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod admission;
mod busy_time;
mod executor;
mod outputs;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use arc_swap::ArcSwap;
use smallvec::SmallVec;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, Interval};

use admission::Admission;
pub use busy_time::BusyTime;
use executor::ActionBatch;
pub use executor::Executor;
use orbweb_client::mailbox::{OverloadFlag, SharedStateMachine};
use orbweb_client::traces::Tracer;
use orbweb_delivery::event::{Event, StateMachineStatus, TICK_MS};
use orbweb_delivery::state_machine::StateMachine;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::message::Recover;
use orbweb_protocol::peer::{PeerFrame, Query};
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::ValueQuery;
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory};
use orbweb_runtime::timer::Timer;
use orbweb_runtime::wake_flag::WakeFlag;
use orbweb_transport::PeerEvent;
pub use outputs::Outputs;

/// How many events are received from a queue at once.
const EVENT_BATCH_SIZE: usize = 256;
/// How long the engine serves one queue before it switches to the next, and how long it runs before it yields to other
/// tasks on its thread. Most events take a few microseconds.
const TIME_SLICE_MS: u64 = 2;
/// A tick that is later than this shows that the thread is saturated.
const TICK_DELAY_MAX: Duration = Duration::from_millis(10);
/// Ticks between two status updates.
const STATUS_INTERVAL_TICKS: u64 = 4;

/// The node's progress in joining or leaving the cluster, as reported by the state machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// The node has a replica of every slot that it will own.
    pub caught_up: bool,
    /// The node owns no slots, and no other node needs it.
    pub drained: bool,
}

/// A notification from the links that is for the node, not for the state machine.
#[derive(Debug)]
pub enum LinkNotification {
    /// A peer refused this node, and retrying can't help.
    Refused(String),
    /// A peer sent a frame that isn't for the state machine; see [`PeerFrame::is_for_io_layer`].
    Frame {
        /// The node to which a response goes.
        from: Incarnation,
        /// Boxed, so that the queue's entries stay small.
        frame: Box<PeerFrame>,
    },
}

/// A closure that the engine runs on the state machine.
type EngineCall = Box<dyn FnOnce(&mut StateMachine, Millis) + Send>;

/// Lets the node read or modify the state machine between two events.
#[derive(Clone)]
pub struct EngineHandle(mpsc::Sender<EngineCall>);

impl EngineHandle {
    /// Creates a handle, and the receiver for the engine.
    pub fn new() -> (Self, mpsc::Receiver<EngineCall>) {
        let (calls, receiver) = mpsc::channel(1);
        (Self(calls), receiver)
    }

    /// Runs `f` on the engine's task, and returns its result; `None` if the engine has stopped.
    pub async fn call<T: Send + 'static>(
        &self,
        f: impl FnOnce(&mut StateMachine, Millis) -> T + Send + 'static,
    ) -> Option<T> {
        let (done, result) = oneshot::channel();
        let call = move |machine: &mut StateMachine, now: Millis| {
            // Sending fails if the caller has stopped waiting.
            let _ignored = done.send(f(machine, now));
        };
        self.0.send(Box::new(call)).await.ok()?;
        result.await.ok()
    }
}

/// The state machine, with all its inputs and outputs.
pub struct Engine {
    /// Shared with the store, which reads local values from it.
    pub state_machine: SharedStateMachine,
    /// Events from the frontends and the node.
    pub mailbox: mpsc::Receiver<Event>,
    /// The flag of the mailbox's senders.
    pub overload: OverloadFlag,
    /// Closures to run on the state machine.
    pub calls: mpsc::Receiver<EngineCall>,
    /// Executes the actions.
    pub executor: Executor,
    /// Events from the links; closed on a standalone node.
    pub peer_events: mpsc::Receiver<PeerEvent>,
    /// The state machine's status, updated several times a second.
    pub status: Arc<ArcSwap<StateMachineStatus>>,
    /// Counts the time that the engine works.
    pub busy_time: Arc<BusyTime>,
    /// Returns the monotonic time that the state machine gets with each event.
    pub clock: fn() -> Millis,
    /// The source of the state machine's ticks.
    pub timer: Timer,
    /// The node's memory accounting.
    pub memory: MemoryBudget,
    /// Traces a sample of the publications.
    pub tracer: Tracer,
}

/// The events that wait for the state machine, in FIFO queues.
struct EventQueues {
    tick: Interval,
    tick_due: bool,
    frames: VecDeque<Event>,
    /// The events from the mailbox that have passed `admission`.
    requests: VecDeque<Event>,
    admission: Admission,
    links_open: bool,
    /// All senders of the mailbox were dropped.
    mailbox_closed: bool,
    /// The state machine has work even without an event.
    has_background_work: bool,
    from_links: Vec<PeerEvent>,
    from_mailbox: Vec<Event>,
    /// The results of the current batch. It is kept to reuse its allocation.
    results: ActionBatch,
}

impl EventQueues {
    fn new(timer: Timer) -> Self {
        Self {
            tick: timer.ticker(Duration::from_millis(TICK_MS)),
            tick_due: false,
            frames: VecDeque::new(),
            requests: VecDeque::new(),
            admission: Admission::default(),
            links_open: true,
            mailbox_closed: false,
            has_background_work: false,
            from_links: Vec::new(),
            from_mailbox: Vec::new(),
            results: ActionBatch::default(),
        }
    }

    /// Passes the events from the mailbox, and the requests that have waited, through admission control.
    fn admit(&mut self, clock: fn() -> Millis, overload: &OverloadFlag) {
        let Self { admission, from_mailbox, requests, results, .. } = self;
        if from_mailbox.is_empty() && admission.waiting() == 0 {
            return;
        }

        let now = clock();
        for event in from_mailbox.drain(..) {
            admission.offer(event, now, requests, &mut results.actions);
        }
        admission.release(now, requests, &mut results.actions);
        overload.set(admission.is_overloaded(now));
    }

    fn is_empty(&self) -> bool {
        !self.tick_due
            && self.frames.is_empty()
            && self.requests.is_empty()
            && self.results.is_empty()
    }
}

/// Which sources of events have woken the engine.
struct WakeFlags {
    tick: WakeFlag,
    calls: WakeFlag,
    links: WakeFlag,
    mailbox: WakeFlag,
}

impl WakeFlags {
    async fn for_this_task() -> Self {
        let flag = WakeFlag::for_this_task;
        Self { tick: flag().await, calls: flag().await, links: flag().await, mailbox: flag().await }
    }
}

/// A summary of one batch of handled events.
#[derive(Default)]
struct BatchSummary {
    events: usize,
    /// Whether the view has changed.
    view_changed: bool,
    /// The timestamps of the first and the last event. They give the duration without another clock read.
    time_span: Option<(Millis, Millis)>,
}

impl Engine {
    /// Runs until all senders of the mailbox are dropped.
    pub async fn run(mut self) {
        let mut queues = EventQueues::new(self.timer);
        let flags = WakeFlags::for_this_task().await;
        let mut ticks = 0_u64;
        // When the engine handled its first event since it last yielded.
        let mut slice_start = None;
        loop {
            poll_fn(|_| {
                let poll = self.poll_events(&mut queues, &flags);
                slice_start = slice_start.filter(|_| poll.is_ready());
                poll
            })
            .await;
            if queues.mailbox_closed && queues.requests.is_empty() {
                return;
            }
            let (tick_due, started_at) = (queues.tick_due, Instant::now());
            ticks += u64::from(tick_due);
            let BatchSummary { events, view_changed, time_span } = self.handle_batch(&mut queues);
            self.executor.submit(&mut queues.results, events).await;
            if tick_due {
                self.update_memory_accounting();
            }
            if view_changed || tick_due && ticks.is_multiple_of(STATUS_INTERVAL_TICKS) {
                let status = self.state_machine.read().update_status(&self.status.load());
                self.status.store(Arc::new(status));
            }
            self.busy_time.add(started_at.elapsed());
            // Shards may share this thread, and need time to drain their mailboxes.
            let slice_expired = |(first, last): (Millis, Millis)| {
                last.since(*slice_start.get_or_insert(first)) >= TIME_SLICE_MS
            };
            if events >= EVENT_BATCH_SIZE || time_span.is_some_and(slice_expired) {
                yield_now().await;
                slice_start = None;
            }
        }
    }

    /// Refills each empty queue from its source.
    fn poll_events(&mut self, queues: &mut EventQueues, flags: &WakeFlags) -> Poll<()> {
        if let Poll::Ready(due_at) = flags.tick.poll(|cx| queues.tick.poll_tick(cx)) {
            queues.tick_due = true;
            queues.admission.tick(due_at.elapsed() > TICK_DELAY_MAX, (self.clock)());
        }
        while let Poll::Ready(Some(call)) = flags.calls.poll(|cx| self.calls.poll_recv(cx)) {
            let started_at = Instant::now();
            call(&mut self.state_machine.write(), (self.clock)());
            self.busy_time.add(started_at.elapsed());
        }
        if queues.links_open && queues.frames.is_empty() {
            let events = &mut queues.from_links;
            if let Poll::Ready(received) =
                flags.links.poll(|cx| self.peer_events.poll_recv_many(cx, events, EVENT_BATCH_SIZE))
            {
                queues.links_open = received > 0;
                for event in queues.from_links.drain(..) {
                    enqueue_link_event(event, &mut queues.frames, &mut queues.results);
                }
            }
        }
        if queues.requests.is_empty() && !queues.mailbox_closed {
            let events = &mut queues.from_mailbox;
            if let Poll::Ready(received) =
                flags.mailbox.poll(|cx| self.mailbox.poll_recv_many(cx, events, EVENT_BATCH_SIZE))
            {
                queues.mailbox_closed = received == 0;
            }
            queues.admit(self.clock, &self.overload);
        }
        match queues.is_empty() && !queues.mailbox_closed && !queues.has_background_work {
            true => Poll::Pending,
            false => Poll::Ready(()),
        }
    }

    /// Handles one batch: first a tick if it is due, then each queue for up to one time slice.
    fn handle_batch(&self, queues: &mut EventQueues) -> BatchSummary {
        let results = &mut queues.results;
        let (mut machine, mut summary) = (self.state_machine.write(), BatchSummary::default());
        if std::mem::take(&mut queues.tick_due) {
            machine.handle(Event::Tick, (self.clock)(), &mut results.actions);
        }
        for queue in [&mut queues.frames, &mut queues.requests] {
            let mut started_at = None;
            while let Some(mut event) = queue.pop_front() {
                divert_io_layer_frames(&mut event, results);
                // A new view changes which slots this node owns, and the status must show that at once.
                summary.view_changed |= matches!(event, Event::ClusterState(_));
                // The process can stall between two events, and the state machine must notice that.
                let now = (self.clock)();
                let is_slice_over = now.since(*started_at.get_or_insert(now)) >= TIME_SLICE_MS;
                let spans = self.tracer.start_event_spans(&event, &machine);
                match (event, queue.front()) {
                    (Event::Request(request), Some(Event::Request(_))) if !is_slice_over => {
                        machine.handle_batched(request, now, &mut results.actions);
                    }
                    (event, _) => machine.handle(event, now, &mut results.actions),
                }
                for span in spans {
                    span.end(false);
                }
                summary.events += 1;
                summary.time_span =
                    summary.time_span.map_or(Some((now, now)), |(first, _)| Some((first, now)));
                if is_slice_over {
                    break;
                }
            }
        }
        if machine.has_background_work() {
            let now = (self.clock)();
            machine.handle(Event::Continue, now, &mut results.actions);
            summary.time_span =
                summary.time_span.map_or(Some((now, now)), |(first, _)| Some((first, now)));
        }
        queues.has_background_work = machine.has_background_work();
        let ended_at = summary.time_span.map_or_else(self.clock, |(_, last)| last);
        queues.admission.record_replies(&results.actions, ended_at);
        summary
    }

    /// Reports the state machine's memory usage to the node, and updates the state machine's memory limit.
    fn update_memory_accounting(&self) {
        let mut machine = self.state_machine.write();
        let usage = machine.usage();
        self.memory.set_used(MemoryCategory::Stored, usage.stored_bytes);
        self.memory.set_used(MemoryCategory::Pending, usage.queued_bytes);
        self.memory.set_headroom(usage.headroom);
        machine.set_memory_limit(self.memory.storage_capacity());
    }
}

fn enqueue_link_event(event: PeerEvent, queue: &mut VecDeque<Event>, results: &mut ActionBatch) {
    match event {
        PeerEvent::Up { id, .. } => queue.push_back(Event::LinkUp(id.incarnation)),
        PeerEvent::Down { id, .. } => queue.push_back(Event::LinkDown(id.incarnation)),
        PeerEvent::Frames { from, frames } => {
            let batches = split_frames(frames).into_iter();
            queue.extend(batches.map(|frames| Event::Frames { from, frames }));
        }
        PeerEvent::Refused { by, reason, fatal } => {
            if fatal {
                results
                    .notify(LinkNotification::Refused(format!("{by} refused this node: {reason}")));
            }
        }
    }
}

/// Passes the frames that aren't for the state machine to the node, after the actions of earlier frames.
fn divert_io_layer_frames(event: &mut Event, results: &mut ActionBatch) {
    let Event::Frames { from, frames } = event else { return };
    for frame in frames.extract_if(.., |frame| frame.is_for_io_layer()) {
        results.notify(LinkNotification::Frame { from: *from, frame: frame.into() });
    }
}

/// Splits frames into batches. A batch ends after each expensive query, so that the engine can yield between two of
/// them. It also ends before a frame that bypasses the state machine, so that this frame doesn't overtake earlier ones.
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
        Query::History(_) | Query::Presence | Query::Resume(_) | Query::Export(_) => true,
        Query::Subscribe { recover, .. } => *recover != Recover::No,
        Query::Values(query) => match query {
            ValueQuery::Members(_, op) => op.may_read_many(),
            query => matches!(query, ValueQuery::List { .. }),
        },
        Query::PresenceStats
        | Query::User
        | Query::Received(_)
        | Query::Undelivered
        | Query::Attributes(_)
        | Query::Fanout(_)
        | Query::Requesters => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_protocol::channel::{Channel, ChannelOptions};
    use orbweb_protocol::ids::{Epoch, Slot};

    fn query_frame(number: u64, query: Query) -> PeerFrame {
        let (slot, epoch, options) = (Slot(0), Epoch::NONE, ChannelOptions::default());
        let channel = Channel::parse("room").expect("a valid name");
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
        let for_io_layer = |number| PeerFrame::Inspect { number };
        let frames =
            vec![for_io_layer(0), for_machine(1), for_io_layer(2), for_io_layer(3), for_machine(4)];
        let batches = split_frames(frames.clone());
        assert_eq!(batches.iter().map(Vec::len).collect::<Vec<_>>(), [2, 3]);
        assert_eq!(batches.concat(), frames);
    }
}
