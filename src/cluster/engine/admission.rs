//! Admission control for the requests of all frontends. Under overload, requests wait here, where that costs nothing.
//! In the queues of links, owners and disks they would time out after most of their work is done.
//!
//! [`Window`] limits how many start. The engine refuses a request that would wait too long, if its caller can retry.
mod window;

use std::collections::{HashSet, VecDeque};

use orbweb_client::mailbox::{ENGINE_MAILBOX_LEN, may_be_refused};
use orbweb_delivery::event::{Action, Event, Reply, Request, RequestId, RequestKind};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::peer::{OperationBody, Query};
use orbweb_protocol::time::Millis;
use window::Window;

/// The engine refuses no new request until the oldest has waited this long, so a short burst passes.
const BURST_MS: u64 = 250;
/// A request that has waited this long is refused. Its caller gives up after 5 s, and the work takes time, too.
const WAIT_MS_MAX: u64 = 2_500;
/// Beyond this size of the waiting payloads, requests start at once, and the limits of the state machine apply.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// The requests that haven't started yet, and the window for those that have.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    window: Window,
    /// The requests for channels and those for values, with their times of arrival. The two take turns.
    queues: [VecDeque<(Millis, Request)>; 2],
    next_queue: usize,
    waiting_bytes: usize,
    /// Writes whose callers have left, and which may be waiting.
    withdrawn: HashSet<RequestId>,
}

impl Admission {
    /// Takes an event from the mailbox. Adds it to `admitted` unless it must wait, or adds its refusal to `actions`.
    pub(crate) fn offer(
        &mut self,
        event: Event,
        now: Millis,
        admitted: &mut VecDeque<Event>,
        actions: &mut Vec<Action>,
    ) {
        let Event::Request(request) = event else {
            if let Event::Withdraw(id, _) = event
                && self.waiting() > 0
            {
                self.withdrawn.insert(id);
            }
            return admitted.push_back(event);
        };

        if self.queues[usize::from(is_for_values(&request))].is_empty()
            && (!is_measured(&request) || self.window.try_start(request.id, now))
        {
            admitted.push_back(Event::Request(request));
        } else if may_be_refused(&request) && self.is_overloaded(now) {
            actions.push(refusal(request.id));
        } else {
            self.enqueue(request, now);
        }
    }

    /// Whether the requests for channels have queued for longer than a burst does, and a new one would wait for a second.
    pub(crate) fn is_overloaded(&self, now: Millis) -> bool {
        let [queue, _] = &self.queues;
        queue.front().is_some_and(|(since, _)| now.since(*since) >= BURST_MS)
            && queue.len() >= self.window.starts_per_second()
    }

    fn enqueue(&mut self, request: Request, now: Millis) {
        self.waiting_bytes += payload_bytes(&request);
        self.queues[usize::from(is_for_values(&request))].push_back((now, request));
    }

    /// Admits the waiting requests whose turn has come, and refuses those that have waited too long.
    pub(crate) fn release(
        &mut self,
        now: Millis,
        admitted: &mut VecDeque<Event>,
        actions: &mut Vec<Action>,
    ) {
        let mut blocked = 0;
        while blocked < self.queues.len() {
            let index = self.next_queue;
            self.next_queue = (index + 1) % self.queues.len();
            blocked =
                if self.release_first(index, now, admitted, actions) { 0 } else { blocked + 1 };
        }

        if self.waiting() == 0 {
            self.withdrawn.clear();
        }
    }

    /// Returns whether the first request of a queue has left it.
    fn release_first(
        &mut self,
        index: usize,
        now: Millis,
        admitted: &mut VecDeque<Event>,
        actions: &mut Vec<Action>,
    ) -> bool {
        let is_full = self.waiting() > ENGINE_MAILBOX_LEN || self.waiting_bytes > WAITING_BYTES_MAX;
        let Some((since, request)) = self.queues[index].front() else { return false };

        let has_expired = now.since(*since) >= WAIT_MS_MAX && may_be_refused(request);
        let is_refused = has_expired || self.withdrawn.remove(&request.id);
        let may_leave =
            is_refused || !is_measured(request) || self.window.try_start(request.id, now);
        let Some((_, request)) = self.queues[index].pop_front_if(|_| may_leave || is_full) else {
            return false;
        };

        self.waiting_bytes -= payload_bytes(&request);
        match is_refused {
            true => actions.push(refusal(request.id)),
            false => admitted.push_back(Event::Request(request)),
        }
        true
    }

    /// The number of requests that wait.
    pub(crate) fn waiting(&self) -> usize {
        self.queues.iter().map(VecDeque::len).sum()
    }

    /// Records the replies among the actions of the state machine.
    pub(crate) fn record_replies(&mut self, actions: &[Action], now: Millis) {
        for action in actions {
            if let Action::Reply { to, .. } = action {
                self.window.record_reply(*to, now);
            }
        }
    }

    /// Call this with each tick of the engine. `is_late`: other work on its thread has delayed the tick.
    pub(crate) fn tick(&mut self, is_late: bool, now: Millis) {
        self.window.tick(is_late, now);
        if self.waiting() == 0 {
            self.queues.iter_mut().for_each(VecDeque::shrink_to_fit);
            self.withdrawn.shrink_to_fit();
        }
    }
}

fn refusal(to: RequestId) -> Action {
    Action::Reply { to, reply: Reply::Failed(ErrorCode::TooManyRequests) }
}

fn is_for_values(request: &Request) -> bool {
    use RequestKind::{Operation, OperationWithTimeout, Read, ReadWithTimeout};
    matches!(
        request.kind,
        Operation(OperationBody::Values(_))
            | OperationWithTimeout(OperationBody::Values(_), _)
            | Read(Query::Values(_))
            | ReadWithTimeout(Query::Values(_), _)
    )
}

/// Whether a request gets a reply whose latency shows the load. Others only keep their place in the order.
fn is_measured(request: &Request) -> bool {
    match &request.kind {
        RequestKind::Read(Query::Values(query)) => !query.is_wait(),
        RequestKind::Subscribe { .. }
        | RequestKind::Operation(_)
        | RequestKind::OperationWithTimeout(..)
        | RequestKind::Read(_)
        | RequestKind::ReadWithTimeout(..)
        | RequestKind::Fanout(_) => request.id.number != 0,
        RequestKind::Unsubscribe { .. }
        | RequestKind::AwaitApplied(_)
        | RequestKind::Control(_)
        | RequestKind::ControlDone { .. }
        | RequestKind::Barrier { .. } => false,
    }
}

fn payload_bytes(request: &Request) -> usize {
    match &request.kind {
        RequestKind::Operation(body) | RequestKind::OperationWithTimeout(body, _) => body.len(),
        RequestKind::Fanout(message) => message.data.len(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests;
