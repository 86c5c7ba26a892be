//! Questions to the owners of channels. Each waits here for its answer, and is asked again if its owner changes or is
//! silent. The part that asked it handles the answer.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Context, ELSEWHERE_MS};
use crate::delivery::event::{ErrandId, RequestId};
use crate::delivery::operations::Destination;
use crate::protocol::channel::Channel;
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::{ClientId, Epoch, Incarnation, Position, Slot};
use crate::protocol::message::Recover;
use crate::protocol::peer::{Answer, Lane, Order, PeerFrame, Query};
use crate::protocol::time::Millis;

/// Questions of this node's clients that may wait for answers.
pub const QUESTIONS_MAX: usize = 65_536;
/// Bytes that they may carry: a subscribe brings what presence shows of the client.
pub const QUESTION_BYTES_MAX: usize = 64 << 20;
/// Which part of the room for data they may take, if that is less.
const ROOM_PART: u64 = 8;
/// They may always take this much: the owner says whether there is room for what they ask for.
const LEAST_BYTES: usize = 1 << 20;
/// How long a question may wait for its answer: as long as an operation.
pub const QUESTION_MS: u64 = crate::delivery::operations::OPERATION_MS;
/// Pause before an unanswered question is sent again. A link loses frames only if it is full, or if it
/// breaks, and the router hears of that. An owner that is late has more to do than it can, and gets no more
/// questions.
const RETRY_MS: u64 = 2_000;
/// Pause before a question to a node without a link is sent again: a relay doesn't tell when it begins to
/// carry frames.
const CUT_MS: u64 = 250;

/// The part that asked a question, with all that it needs for the answer.
#[derive(Debug)]
pub(super) enum Purpose {
    /// All these requests want the same answer.
    Read(Vec<RequestId>),
    Subscribe {
        client: ClientId,
        /// Whether an answer came that this node couldn't use yet. The subscription begins at the position
        /// in that answer, from which the question asks on.
        begun: bool,
    },
    CatchUp,
    /// The answer says what subscribers are told of a user.
    User,
    /// The answer is the reply to this request alone.
    Reply(RequestId),
    /// The answer names the nodes for which a call about a channel must wait.
    Heed {
        request: RequestId,
        channel: Channel,
    },
    /// The answer names the nodes that get an order.
    Order {
        request: RequestId,
        order: Arc<Order>,
    },
    /// The answer is the record that connections are to follow.
    Record(ErrandId),
    /// The answer shows that the owner knows of all subscriptions that have ended.
    Ends(ErrandId),
}

#[derive(Debug)]
pub(super) struct PendingQuestion {
    pub(super) to: Destination,
    pub(super) query: Query,
    pub(super) purpose: Purpose,
    /// Whether it still waits for its turn to be sent.
    held: bool,
    asked: Option<Incarnation>,
    /// The highest epoch that this node had promised when it asked last. A node that answers has at least
    /// this one.
    epoch: Epoch,
    since: Millis,
    sent: Millis,
    retry_ms: u64,
}

impl PendingQuestion {
    fn send(&mut self, number: u64, owner: Incarnation, context: &mut Context<'_>) {
        if self.asked.is_some() && self.query.is_once() {
            return;
        }
        (self.asked, self.sent, self.retry_ms) = (Some(owner), context.now, RETRY_MS);
        self.epoch = context.ownership.promised(self.to.slot);
        let Destination { slot, channel, options } = self.to.clone();
        let (epoch, query) = (self.epoch, self.query.clone());
        let frame = PeerFrame::Ask { number, slot, epoch, channel, options, query };
        context.out.send(owner, Lane::Data, frame);
    }

    /// Has it sent again after a short pause.
    pub(super) fn postpone(&mut self, now: Millis) {
        (self.sent, self.retry_ms) = (now, ELSEWHERE_MS);
    }

    /// Begins a subscription that recovers nothing at the position first answered, so that the next answer
    /// brings what was published since.
    pub(super) fn begin_at(&mut self, position: Option<Position>) {
        if let Purpose::Subscribe { begun, .. } = &mut self.purpose
            && let Query::Subscribe { recover, .. } = &mut self.query
            && let Some(position) = position
        {
            (*begun, *recover) = (true, Recover::From(position));
        }
    }

    /// Whether to send it again now. This node has no link to the nodes in `cut`.
    fn is_due(&self, cut: &BTreeSet<Incarnation>, now: Millis) -> bool {
        let is_cut = self.asked.is_some_and(|node| cut.contains(&node));
        let most = if is_cut { CUT_MS } else { RETRY_MS };
        now.since(self.sent) >= self.retry_ms.min(most)
    }

    /// Whether an answer says nothing, so that the question must be asked again.
    fn is_open_after(&self, from: Incarnation, answer: &Answer, context: &Context<'_>) -> bool {
        let promised = context.ownership.promised(self.to.slot);
        if promised > self.epoch && promised.owner != from && !self.query.is_once() {
            // Since it asked, this node has promised the slot to another node, which didn't get the question.
            return true;
        }
        let goes_on = match self.purpose {
            Purpose::CatchUp | Purpose::User | Purpose::Record(_) | Purpose::Ends(_) => true,
            Purpose::Subscribe { begun, .. } => begun,
            _ => false,
        };
        goes_on && matches!(answer, Answer::Failed(code) if code.temporary())
    }
}

/// See the module.
#[derive(Debug)]
pub(in crate::delivery) struct Questions {
    /// By their numbers.
    waiting: BTreeMap<u64, PendingQuestion>,
    last: u64,
    bytes: usize,
    bytes_max: usize,
    /// Requests beyond the first of each question.
    joined: usize,
    /// Nodes to which this one has lost its link.
    cut: BTreeSet<Incarnation>,
}

impl Default for Questions {
    fn default() -> Self {
        Self {
            waiting: BTreeMap::new(),
            last: 0,
            bytes: 0,
            bytes_max: QUESTION_BYTES_MAX,
            joined: 0,
            cut: BTreeSet::new(),
        }
    }
}

impl Questions {
    /// Asks the owner of a channel. `None` if too many questions wait.
    pub(super) fn ask(
        &mut self,
        to: Destination,
        query: Query,
        purpose: Purpose,
        context: &mut Context<'_>,
    ) -> Option<u64> {
        let number = self.prepare(to, query, purpose, context.now)?;
        self.release(number, context);
        Some(number)
    }

    /// Asks for a request, which fails if too many questions wait.
    pub(super) fn ask_for(
        &mut self,
        request: RequestId,
        to: Destination,
        query: Query,
        purpose: Purpose,
        context: &mut Context<'_>,
    ) {
        if self.ask(to, query, purpose, context).is_none() {
            context.fail(request, ErrorCode::TooManyRequests);
        }
    }

    /// Keeps a question until it is released. `None` if too many questions wait.
    pub(super) fn prepare(
        &mut self,
        to: Destination,
        query: Query,
        purpose: Purpose,
        now: Millis,
    ) -> Option<u64> {
        let bytes = self.bytes + query.bytes();
        if self.len() >= QUESTIONS_MAX || bytes > self.bytes_max {
            return None;
        }
        (self.last, self.bytes) = (self.last + 1, bytes);
        let question = PendingQuestion {
            to,
            query,
            purpose,
            held: true,
            asked: None,
            epoch: Epoch::NONE,
            since: now,
            sent: now,
            retry_ms: RETRY_MS,
        };
        self.waiting.insert(self.last, question);
        Some(self.last)
    }

    /// Sends a question: its turn has come.
    pub(super) fn release(&mut self, number: u64, context: &mut Context<'_>) {
        let Some(question) = self.waiting.get_mut(&number) else { return };
        (question.held, question.sent) = (false, context.now);
        if let Some(owner) = context.home(question.to.slot) {
            question.send(number, owner, context);
        }
    }

    /// Lets a request share a question. False if there is no room.
    pub(super) fn join(&mut self, number: u64, request: RequestId) -> bool {
        let room = self.len() < QUESTIONS_MAX;
        let question = self.waiting.get_mut(&number).filter(|_| room);
        let Some(PendingQuestion { purpose: Purpose::Read(requests), .. }) = question else {
            return false;
        };
        requests.push(request);
        self.joined += 1;
        true
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<PendingQuestion> {
        let question = self.waiting.remove(&number)?;
        self.bytes -= question.query.bytes();
        if let Purpose::Read(requests) = &question.purpose {
            self.joined -= requests.len() - 1;
        }
        Some(question)
    }

    /// The question that an answer ends. `None` if there is none, or if it must be asked again.
    pub(super) fn answered(
        &mut self,
        number: u64,
        from: Incarnation,
        answer: &Answer,
        context: &Context<'_>,
    ) -> Option<&mut PendingQuestion> {
        let question = self.waiting.get_mut(&number)?;
        if question.is_open_after(from, answer, context) {
            question.postpone(context.now);
            return None;
        }
        Some(question)
    }

    pub(super) fn handle_not_owner(
        &mut self,
        from: Incarnation,
        number: u64,
        owner: Option<Incarnation>,
        context: &mut Context<'_>,
    ) {
        let Some(question) = self.waiting.get_mut(&number) else { return };
        if question.asked != Some(from) {
            return;
        }
        question.asked = None;
        match context.redirect(question.to.slot, from, owner) {
            Some(owner) => question.send(number, owner, context),
            None => question.postpone(context.now),
        }
    }

    /// Notes that the link to a node has ended. Frames on it may be lost, and relays carry the next ones.
    pub(in crate::delivery) fn lose_link(&mut self, node: Incarnation) {
        self.cut.insert(node);
    }

    /// Sends questions again whose owner has changed, or is the node `renewed`, whose link is new.
    pub(super) fn reroute(&mut self, renewed: Option<Incarnation>, context: &mut Context<'_>) {
        let outlook = context.ownership.outlook();
        self.cut.retain(|node| renewed != Some(*node) && outlook.lives(*node));
        self.send_if(context, |question, owner| {
            question.asked != Some(owner) || renewed == Some(owner)
        });
    }

    /// Sends again what is due.
    pub(super) fn send_due(&mut self, context: &mut Context<'_>) {
        let (cut, now) = (std::mem::take(&mut self.cut), context.now);
        self.send_if(context, |question, _| question.is_due(&cut, now));
        self.cut = cut;
    }

    /// Sends the questions whose turn has come to the homes of their slots, if `is_wanted` says so.
    fn send_if(
        &mut self,
        context: &mut Context<'_>,
        is_wanted: impl Fn(&PendingQuestion, Incarnation) -> bool,
    ) {
        for (number, question) in self.waiting.iter_mut().filter(|(_, question)| !question.held) {
            if let Some(owner) = context.home(question.to.slot)
                && is_wanted(question, owner)
            {
                question.send(*number, owner, context);
            }
        }
    }

    /// The slot of each question that waits.
    pub(super) fn slots(&self) -> impl Iterator<Item = Slot> {
        self.waiting.values().map(|question| question.to.slot)
    }

    /// Sends the questions about some slots to their new owner.
    pub(super) fn send_to(
        &mut self,
        owner: Incarnation,
        within: impl Fn(Slot) -> bool,
        context: &mut Context<'_>,
    ) {
        for (number, question) in &mut self.waiting {
            if !question.held && within(question.to.slot) {
                question.send(*number, owner, context);
            }
        }
    }

    /// The questions whose time is over. They are in the order in which they came.
    pub(super) fn over(&self, now: Millis) -> Vec<u64> {
        let over = self.waiting.iter().take_while(|(_, q)| now.since(q.since) >= QUESTION_MS);
        over.map(|(number, _)| *number).collect()
    }

    /// Questions that may be sent only once, to nodes that are gone. These may have done what was asked, or not.
    pub(super) fn lost(&self, context: &Context<'_>) -> Vec<u64> {
        let outlook = context.ownership.outlook();
        let lost = self.waiting.iter().filter(|(_, question)| {
            question.query.is_once() && question.asked.is_some_and(|node| !outlook.lives(node))
        });
        lost.map(|(number, _)| *number).collect()
    }

    /// Sets how many bytes the node may use for all that must be kept. Questions get a part of that.
    pub(super) fn set_room(&mut self, bytes: u64) {
        let part = usize::try_from(bytes / ROOM_PART).unwrap_or(usize::MAX);
        self.bytes_max = part.clamp(LEAST_BYTES, QUESTION_BYTES_MAX);
    }

    /// How many requests wait for answers.
    pub(in crate::delivery) fn len(&self) -> usize {
        self.waiting.len() + self.joined
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}
