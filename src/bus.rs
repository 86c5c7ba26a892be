//! The bus: messages between the processes of applications, on all nodes. It knows no protocol: a door brings names and
//! payloads as bytes, and a matcher for its patterns. Decision 26 gives the reasons.
//!
//! A node sends a message once to each node that has a subscriber in the message's space, and that node matches the name.
//! The messages of one sender keep their order, also across names.
//!
//! [`switchboard`] decides, without a clock or a socket. This file puts it behind a lock, for the doors and the links.
//! `sharing` joins one namespace of channels to it, if the operator wants that.
mod inbox;
mod letters;
mod message;
mod metrics;
mod sharing;
mod subscriber;
pub mod switchboard;
#[cfg(test)]
mod tests;

use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::memory::Memory;
use crate::tasks::lock;

use inbox::BusInboxes;
pub use inbox::{BusDelivery, CutOff};
pub use message::{
    BusError, BusMessage, BusSpace, BusTopic, NAME_BYTES_MAX, PAYLOAD_BYTES_MAX, PatternMatcher,
    TopicKind,
};
pub use metrics::BusMetrics;
use sharing::SharingDesk;
pub use sharing::{ChannelRules, SharedNamespace, SharedSpace};
pub use subscriber::BusSubscriber;
pub use switchboard::BusMembers;
use switchboard::Switchboard;

/// The bus of one node; see the module. A clone is the same bus. All that waits is cancel-safe and bounded in time.
#[derive(Clone)]
pub struct Bus(Arc<SharedBus>);

struct SharedBus {
    state: Mutex<BusState>,
    memory: Memory,
    has_room: AtomicBool,
    /// Wakes publishers that wait for room.
    roomy: Notify,
    /// The last round that all living nodes have answered.
    settled: watch::Sender<u64>,
    /// Wakes the task that sends letters.
    due: Notify,
}

struct BusState {
    board: Switchboard,
    inboxes: BusInboxes,
    /// `None` unless a namespace is shared.
    desk: Option<SharingDesk>,
}

impl BusState {
    fn note_subscribers(&mut self, topic: BusTopic<'_>) {
        self.desk.iter_mut().for_each(|desk| desk.note_subscribers(topic));
    }
}

impl Bus {
    /// The bus of a node without a mesh.
    pub fn alone(memory: Memory) -> Self {
        Self::around(Switchboard::alone(memory.clone(), Instant::now()), memory)
    }

    /// The bus of a node that may have others. It needs [`Self::set_members`], [`Self::hear`] and
    /// [`Self::send_letters`].
    pub fn in_mesh(memory: Memory) -> Self {
        Self::around(Switchboard::new(memory.clone(), Instant::now()), memory)
    }

    fn around(board: Switchboard, memory: Memory) -> Self {
        Self(Arc::new(SharedBus {
            has_room: AtomicBool::new(board.has_room()),
            state: Mutex::new(BusState {
                board,
                inboxes: BusInboxes::new(memory.clone()),
                desk: None,
            }),
            memory,
            roomy: Notify::new(),
            settled: watch::Sender::new(0),
            due: Notify::new(),
        }))
    }

    /// Sets how the patterns of a space fit names. Without a matcher, none fits.
    pub fn set_matcher(&self, space: BusSpace, matcher: PatternMatcher) {
        self.state().board.set_matcher(space, matcher);
    }

    /// A subscriber without subscriptions. One serves a connection, in all spaces.
    pub fn subscriber(&self) -> BusSubscriber {
        BusSubscriber::new(self.clone())
    }

    /// Whether a publisher may go on. If not, other nodes are behind, or this node hasn't heard yet who listens.
    pub fn has_room(&self) -> bool {
        self.0.has_room.load(Ordering::Relaxed)
    }

    /// Waits until a publisher may go on. A node that is stuck or dead holds it up for seconds at most.
    pub async fn room(&self) {
        self.change(|state| state.board.begin());
        loop {
            let mut roomy = pin!(self.0.roomy.notified());
            roomy.as_mut().enable();
            if self.has_room() {
                return;
            }
            roomy.await;
        }
    }

    /// Sends a message to all subscribers of the cluster, and returns their number without asking other nodes. A
    /// subscriber counts once for the name, and once for each of its patterns that fits. Wait for [`Self::room`] first.
    pub fn publish(&self, space: BusSpace, name: &[u8], payload: &[u8]) -> Result<u64, BusError> {
        let message = BusMessage::new(space, name, payload, &self.0.memory)?;
        Ok(self.change(|state| {
            state.desk.iter_mut().for_each(|desk| desk.note_message(&message));
            state.board.publish(&message, Instant::now(), &mut state.inboxes)
        }))
    }

    /// Sends a message to one subscriber of the name in the whole cluster, in turn. Returns whether there is one.
    pub fn publish_to_one(
        &self,
        space: BusSpace,
        name: &[u8],
        payload: &[u8],
    ) -> Result<bool, BusError> {
        let message = BusMessage::new(space, name, payload, &self.0.memory)?;
        Ok(self.change(|state| state.board.publish_to_one(&message, &mut state.inboxes)))
    }

    /// Makes a round trip to all living nodes. Then they know the subscriptions that began or ended here before the call,
    /// and this node knows theirs. A door waits for it before it answers a subscription, and before it counts.
    pub async fn settle(&self) {
        let (round, channels) = self.change(|state| {
            let round = state.board.ask();
            self.note_settled(&state.board);
            (round, state.desk.as_ref().and_then(SharingDesk::caught_up))
        });
        if let Some(channels) = channels {
            channels.await;
        }
        // The bus holds the sender, so the wait ends only with the round.
        _ = self.0.settled.subscribe().wait_for(|settled| *settled >= round).await;
    }

    /// How many subscribers a name has on all nodes that answer, without those of patterns.
    pub fn subscribers(&self, space: BusSpace, name: &[u8]) -> u64 {
        self.state().board.subscribers(BusTopic::name(space, name))
    }

    /// The names with subscribers on nodes that answer, in order. With a pattern, only those that it fits.
    pub fn names(&self, space: BusSpace, pattern: Option<&[u8]>) -> Vec<Bytes> {
        let state = self.state();
        let (mut names, fits) =
            (state.board.topics(space, TopicKind::Name), state.board.matcher(space));
        drop(state);
        names.retain(|name| pattern.is_none_or(|pattern| fits(pattern, name)));
        names
    }

    /// How many different patterns have subscribers on nodes that answer.
    pub fn patterns(&self, space: BusSpace) -> u64 {
        self.state().board.topics(space, TopicKind::Pattern).len() as u64
    }

    fn state(&self) -> MutexGuard<'_, BusState> {
        lock(&self.0.state)
    }

    /// Changes the state, and wakes the tasks that the change concerns.
    fn change<T>(&self, change: impl FnOnce(&mut BusState) -> T) -> T {
        let mut state = self.state();
        let result = change(&mut state);
        self.note_room(&state);
        let is_busy = state.board.is_busy();
        drop(state);
        if is_busy {
            self.0.due.notify_one();
        }
        result
    }

    fn note_room(&self, state: &BusState) {
        let has_room =
            state.board.has_room() && state.desk.as_ref().is_none_or(SharingDesk::has_room);
        if self.has_room() != has_room {
            self.0.has_room.store(has_room, Ordering::Relaxed);
            self.0.roomy.notify_waiters();
        }
    }

    fn note_settled(&self, board: &Switchboard) {
        let round = board.settled();
        self.0.settled.send_if_modified(|settled| std::mem::replace(settled, round) != round);
    }
}

impl fmt::Debug for Bus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bus").finish_non_exhaustive()
    }
}
