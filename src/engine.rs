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

use crate::delivery::core::Core;
use crate::delivery::event::{Action, CoreStatus, Event, Sending, TICK_MS};
use crate::mailbox::{Handed, ShardMessage, ShardSender, SharedCore};
use crate::memory::{Memory, MemoryPart};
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
const EVENTS_AT_ONCE: usize = 256;
/// How long the cores handle events of one queue before the next queue has its turn, and how long the engine
/// runs before other tasks of its thread do. Most events take some microseconds.
const SLICE_MS: u64 = 2;
/// Ticks between two updates of the status.
const STATUS_TICKS: u64 = 4;
/// While all slots have their copies, one count of copies is skipped for every so many slots that have data.
const SLOTS_PER_UPDATE: u64 = 1_024;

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
pub enum LinkNews {
    /// This node was refused, and trying again can't help.
    Refused(String),
    /// Another node has sent a frame that isn't for the cores; see [`PeerFrame::is_for_shells`].
    Frame {
        /// The sender.
        from: Incarnation,
        /// The frame.
        frame: Box<PeerFrame>,
    },
}

/// Work on the cores that isn't an event.
type Visit = Box<dyn FnOnce(&mut Core, Millis) + Send>;

/// Lets the node look at the cores, or change them, between two events.
#[derive(Clone)]
pub struct Visitor(mpsc::Sender<Visit>);

impl Visitor {
    /// A visitor, and the visits for the engine.
    pub fn new() -> (Self, mpsc::Receiver<Visit>) {
        let (visits, to_engine) = mpsc::channel(1);
        (Self(visits), to_engine)
    }

    /// Does the work as soon as the engine has its turn. `None` if it has ended.
    pub async fn visit<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Core, Millis) -> T + Send + 'static,
    ) -> Option<T> {
        let (done, result) = oneshot::channel();
        let visit = move |core: &mut Core, now: Millis| {
            // Sending fails if the visitor doesn't wait any more.
            let _gone = done.send(work(core, now));
        };
        self.0.send(Box::new(visit)).await.ok()?;
        result.await.ok()
    }
}

/// Everything that the engine is connected to.
pub struct Engine {
    /// The cores.
    pub core: SharedCore,
    /// Events from the shells and the node.
    pub mailbox: mpsc::Receiver<Event>,
    /// Work on the cores that isn't an event.
    pub visits: mpsc::Receiver<Visit>,
    /// Links, if there is a mesh.
    pub peers: Option<Peers>,
    /// Events from the links; closed if there is no mesh.
    pub peer_events: mpsc::Receiver<PeerEvent>,
    /// The gateway's shards and, last, the API's, in the order of their ids.
    pub shards: Vec<ShardSender>,
    /// Takes what isn't for the cores.
    pub news: mpsc::Sender<LinkNews>,
    /// Takes events for the operator's backend; `None` = it wants none. The answer is [`Event::Told`].
    pub backend: Option<mpsc::Sender<EventBatch>>,
    /// Wakes the task that writes to the disk.
    pub disk: Arc<Notify>,
    /// Tells the node how far it has come.
    pub progress: watch::Sender<Progress>,
    /// The cores' status, updated some times a second.
    pub status: Arc<ArcSwap<CoreStatus>>,
    /// The clock.
    pub clock: fn() -> Millis,
    /// The node's memory.
    pub memory: Memory,
    /// Follows some publications.
    pub tracer: Tracer,
}

/// Events that wait for the cores, each queue in order.
struct Waiting {
    tick: Interval,
    ticked: bool,
    frames: VecDeque<Event>,
    requests: VecDeque<Event>,
    linked: bool,
    /// The mailbox's senders are gone.
    ended: bool,
    /// The cores have more to do without any event.
    searching: bool,
    from_links: Vec<PeerEvent>,
    from_mailbox: Vec<Event>,
    /// Always empty between two turns. Its room serves the next one.
    actions: Vec<Action>,
}

impl Waiting {
    fn new(linked: bool) -> Self {
        let mut tick = interval(Duration::from_millis(TICK_MS));
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            tick,
            ticked: false,
            frames: VecDeque::new(),
            requests: VecDeque::new(),
            linked,
            ended: false,
            searching: false,
            from_links: Vec::new(),
            from_mailbox: Vec::new(),
            actions: Vec::new(),
        }
    }

    fn is_empty(&self) -> bool {
        !self.ticked && self.frames.is_empty() && self.requests.is_empty()
    }
}

/// The events that the cores have handled in one go.
#[derive(Default)]
struct Handled {
    events: usize,
    /// Whether the view has changed.
    moved: bool,
    /// The times of the first and the last event. They show how long it took, without another look at the
    /// clock.
    times: Option<(Millis, Millis)>,
}

impl Engine {
    /// Runs until the mailbox's senders are gone.
    pub async fn run(mut self) {
        let mut waiting = Waiting::new(self.peers.is_some());
        let mut ticks = 0_u64;
        // When the engine handled its first event since other tasks had their turn.
        let mut resumed = None;
        loop {
            poll_fn(|context| {
                let taken = self.poll_events(&mut waiting, context);
                resumed = resumed.filter(|_| taken.is_ready());
                taken
            })
            .await;
            if waiting.ended && waiting.requests.is_empty() {
                return;
            }
            let ticked = waiting.ticked;
            ticks += u64::from(ticked);
            let Handled { events, moved, times } = self.handle(&mut waiting);
            if ticked {
                self.weigh();
            }
            if moved || ticked && ticks.is_multiple_of(STATUS_TICKS) {
                self.update_status(if moved { 0 } else { ticks / STATUS_TICKS });
            }
            // Shards may be on this thread, and need time to take what they were handed.
            let over = |(first, last): (Millis, Millis)| {
                last.since(*resumed.get_or_insert(first)) >= SLICE_MS
            };
            if events >= EVENTS_AT_ONCE || times.is_some_and(over) {
                yield_now().await;
                resumed = None;
            }
        }
    }

    /// Takes what has come from each source whose queue is empty.
    fn poll_events(&mut self, waiting: &mut Waiting, context: &mut Context<'_>) -> Poll<()> {
        waiting.ticked |= waiting.tick.poll_tick(context).is_ready();
        while let Poll::Ready(Some(visit)) = self.visits.poll_recv(context) {
            visit(&mut lock(&self.core), (self.clock)());
        }
        if waiting.linked && waiting.frames.is_empty() {
            let events = &mut waiting.from_links;
            if let Poll::Ready(taken) =
                self.peer_events.poll_recv_many(context, events, EVENTS_AT_ONCE)
            {
                waiting.linked = taken > 0;
                for event in waiting.from_links.drain(..) {
                    self.take_link_event(event, &mut waiting.frames);
                }
            }
        }
        if waiting.requests.is_empty() && !waiting.ended {
            let events = &mut waiting.from_mailbox;
            if let Poll::Ready(taken) = self.mailbox.poll_recv_many(context, events, EVENTS_AT_ONCE)
            {
                waiting.ended = taken == 0;
                waiting.requests.extend(waiting.from_mailbox.drain(..));
            }
        }
        match waiting.is_empty() && !waiting.ended && !waiting.searching {
            true => Poll::Pending,
            false => Poll::Ready(()),
        }
    }

    /// Lets the cores handle what waits: due work first, then each queue for a moment.
    fn handle(&self, waiting: &mut Waiting) -> Handled {
        let mut actions = std::mem::take(&mut waiting.actions);
        let (mut core, mut handled) = (lock(&self.core), Handled::default());
        if std::mem::take(&mut waiting.ticked) {
            core.handle(Event::Tick, (self.clock)(), &mut actions);
        }
        for queue in [&mut waiting.frames, &mut waiting.requests] {
            let mut began = None;
            while let Some(mut event) = queue.pop_front() {
                self.pass_by(&mut event, &mut actions);
                // A new view changes which slots this node owns, and the status must show that at once.
                handled.moved |= matches!(event, Event::Outlook(_));
                // This process can be held up between two events, and the cores must notice it.
                let now = (self.clock)();
                let is_last = now.since(*began.get_or_insert(now)) >= SLICE_MS;
                let followed = self.tracer.handling(&event, &core);
                match (event, queue.front()) {
                    (Event::Request(request), Some(Event::Request(_))) if !is_last => {
                        core.handle_ahead(request, now, &mut actions);
                    }
                    (event, _) => core.handle(event, now, &mut actions),
                }
                followed.into_iter().for_each(|span| span.end(false));
                handled.events += 1;
                handled.times =
                    handled.times.map_or(Some((now, now)), |(first, _)| Some((first, now)));
                if is_last {
                    break;
                }
            }
        }
        if core.is_searching() {
            let now = (self.clock)();
            core.handle(Event::GoOn, now, &mut actions);
            handled.times = handled.times.map_or(Some((now, now)), |(first, _)| Some((first, now)));
        }
        waiting.searching = core.is_searching();
        drop(core);
        for action in actions.drain(..) {
            self.act(action);
        }
        actions.shrink_to(EVENTS_AT_ONCE);
        waiting.actions = actions;
        handled
    }

    fn take_link_event(&self, event: PeerEvent, queue: &mut VecDeque<Event>) {
        match event {
            PeerEvent::Up { id, .. } => queue.push_back(Event::LinkUp(id.incarnation)),
            PeerEvent::Down { id, .. } => queue.push_back(Event::LinkDown(id.incarnation)),
            PeerEvent::Frames { from, frames } => {
                let parts = parted(frames).into_iter();
                queue.extend(parts.map(|frames| Event::Frames { from, frames }));
            }
            PeerEvent::Refused { by, reason, fatal } => {
                if fatal {
                    self.tell(LinkNews::Refused(format!("{by} refused this node: {reason}")));
                }
            }
        }
    }

    /// Tells the node the frames that aren't for the cores, after it has carried out what earlier ones led to.
    fn pass_by(&self, event: &mut Event, actions: &mut Vec<Action>) {
        let Event::Frames { from, frames } = event else { return };
        for frame in frames.extract_if(.., |frame| frame.is_for_shells()) {
            actions.drain(..).for_each(|action| self.act(action));
            self.tell(LinkNews::Frame { from: *from, frame: frame.into() });
        }
    }

    /// Tells the node how much memory the cores use, and the cores how much they may use.
    fn weigh(&self) {
        let mut core = lock(&self.core);
        let usage = core.usage();
        self.memory.set(MemoryPart::Held, usage.held);
        self.memory.set(MemoryPart::Waiting, usage.waiting);
        self.memory.set_room(usage.room);
        core.set_room(self.memory.room_to_keep());
    }

    /// `number` counts the updates that are due by time. It is 0 for one that must be complete.
    fn update_status(&self, number: u64) {
        let (core, before) = (lock(&self.core), self.status.load());
        let (held, _) = core.ownership().sizes();
        // The roles are counted anew after each promise.
        let same_roles = Arc::ptr_eq(&before.owned, &core.ownership().roles().ranges);
        let rests = same_roles && before.copies.is_whole() && before.slots_claiming == 0;
        let is_due = !rests || number.is_multiple_of(1 + held as u64 / SLOTS_PER_UPDATE);
        let status = if is_due { core.status() } else { core.status_with(before.copies) };
        self.status.store(Arc::new(status));
    }

    fn act(&self, action: Action) {
        match action {
            Action::Send(sending) => self.send(&sending),
            Action::Reply { to, reply } => {
                if let Some(shard) = self.shards.get(usize::from(to.shard.0)) {
                    shard.push(ShardMessage::Reply { number: to.number, reply });
                }
            }
            Action::Deliver { shards, delivery } => {
                let handed = Handed::new(delivery, shards.len());
                for shard in shards {
                    if let Some(shard) = self.shards.get(usize::from(shard.0)) {
                        shard.push(ShardMessage::Deliver(handed.clone()));
                    }
                }
            }
            Action::Echo { shard, user: channel, of } => {
                if let Some(shard) = self.shards.get(usize::from(shard.0)) {
                    shard.push(ShardMessage::Echo { channel, of });
                }
            }
            Action::Tell(batch) => {
                // If there is no room, the cores tell them again later.
                if let Some(backend) = &self.backend
                    && backend.try_send(batch).is_err()
                {
                    tracing::debug!("backend.events.delayed");
                }
            }
            Action::Store => self.disk.notify_one(),
            Action::Drained => self.progress.send_modify(|progress| progress.drained = true),
            Action::CaughtUp => self.progress.send_modify(|progress| progress.caught_up = true),
        }
    }

    fn send(&self, Sending { to, lane, frame }: &Sending) {
        let Some(peers) = &self.peers else { return };
        // The links count the frames that they drop. The cores notice a loss by their own numbers.
        if let Err(error) = peers.send(to, *lane, frame) {
            tracing::error!(%error, "frame.not_encoded");
        }
    }

    /// Drops the news if the queue is full: a node whose question is lost asks again.
    fn tell(&self, news: LinkNews) {
        if self.news.try_send(news).is_err() {
            tracing::debug!("link_news.dropped");
        }
    }
}

/// Cuts frames behind each question whose answer may be long, so that the engine can pause between two such
/// questions. Also cuts them before a frame that passes the cores by, so that it doesn't overtake earlier ones.
fn parted(mut frames: Vec<PeerFrame>) -> SmallVec<[Vec<PeerFrame>; 1]> {
    let mut parts = SmallVec::new();
    let in_order = frames.is_sorted_by_key(|frame| !frame.is_for_shells());
    if !in_order || frames.iter().any(is_long) {
        let mut part: Vec<PeerFrame> = Vec::new();
        for frame in std::mem::take(&mut frames) {
            if frame.is_for_shells() && part.last().is_some_and(|last| !last.is_for_shells()) {
                parts.push(std::mem::take(&mut part));
            }
            let long = is_long(&frame);
            part.push(frame);
            if long {
                parts.push(std::mem::take(&mut part));
            }
        }
        frames = part;
    }
    if !frames.is_empty() {
        parts.push(frames);
    }
    parts
}

fn is_long(frame: &PeerFrame) -> bool {
    let PeerFrame::Ask { query, .. } = frame else { return false };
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

    fn ask(number: u64, query: Query) -> PeerFrame {
        let (slot, epoch, options) = (Slot(0), Epoch::NONE, ChannelOptions::default());
        let channel = Channel::parse("room").expect("a name");
        PeerFrame::Ask { number, slot, epoch, channel, options, query }
    }

    #[test]
    fn frames_are_cut_behind_what_may_take_long_and_stay_in_order() {
        let kinds = [Query::User, Query::Presence, Query::Presence, Query::PresenceStats];
        let frames: Vec<PeerFrame> = (0..).zip(kinds).map(|(n, query)| ask(n, query)).collect();
        let parts = parted(frames.clone());
        assert_eq!(parts.iter().map(Vec::len).collect::<Vec<_>>(), [2, 1, 1]);
        assert_eq!(parts.concat(), frames);
        assert_eq!(parted(frames[..1].to_vec())[..], [frames[..1].to_vec()]);
        assert!(parted(vec![]).is_empty());
    }

    #[test]
    fn frames_that_pass_the_cores_by_overtake_none() {
        let core = |number| ask(number, Query::User);
        let node = |number| PeerFrame::Inspect { number };
        let frames = vec![node(0), core(1), node(2), node(3), core(4)];
        let parts = parted(frames.clone());
        assert_eq!(parts.iter().map(Vec::len).collect::<Vec<_>>(), [2, 3]);
        assert_eq!(parts.concat(), frames);
    }
}
