//! Workers that wait for jobs or members: the owner queues their queries, and responds when there is something to take.
use super::OwnedValues;
use crate::slot::node_state::SlotContext;
use crate::slot::waiters::DeferredResponse;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::collection::{CollectionKind, EntryId};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::Response;
use orbweb_protocol::value::{ValueKey, ValueResponse};
use orbweb_values::workers::{Awaited, IdleWorker, WORKERS_MAX};

impl OwnedValues<'_, '_> {
    /// Enqueues a requester's idle worker.
    pub(super) fn reserve(
        &mut self,
        queue: &Awaited,
        requester: Incarnation,
        number: u64,
        cx: &mut SlotContext<'_>,
    ) {
        self.enqueue(queue, IdleWorker { requester, number }, cx);
        self.wake_workers(queue, cx);
    }

    /// Enqueues a reader of a stream, unless that has later entries. A reader takes nothing, so it must not wake others.
    pub(super) fn await_entries(
        &mut self,
        key: &ValueKey,
        after: EntryId,
        requester: Incarnation,
        number: u64,
        cx: &mut SlotContext<'_>,
    ) {
        let stream = self.table().value(key, cx.now).and_then(|value| value.collection);
        if stream.is_some_and(|stream| stream.last_entry() > after) {
            let response = Response::Value(ValueResponse::JobAvailable);
            return DeferredResponse { to: requester, number, response }.send(cx.out);
        }
        self.enqueue(
            &Awaited::Members(key.clone(), CollectionKind::Stream),
            IdleWorker { requester, number },
            cx,
        );
    }

    fn enqueue(&mut self, queue: &Awaited, worker: IdleWorker, cx: &mut SlotContext<'_>) {
        if self.0.state.workers.get_or_insert_default().add(queue, worker, cx.now) {
            // Expiry runs only for slots with data.
            self.0.open_data(cx.node);
            return;
        }
        let response = Response::Failed(ErrorCode::TooManyRequests);
        DeferredResponse { to: worker.requester, number: worker.number, response }.send(cx.out);
    }

    /// Notifies the first idle worker of a job, and all that wait for members: each node has one query for all of its
    /// clients, and these may have left. The change needn't be committed: the worker's operation that takes the job or
    /// the member comes later in the replication log.
    pub(super) fn wake_workers(&mut self, awaited: &Awaited, cx: &mut SlotContext<'_>) {
        let count = match awaited {
            Awaited::Job(queue) => self.table().next_job(queue, cx.now).is_some().into(),
            Awaited::Members(key, kind) if self.table().has_members(key, *kind, cx.now) => {
                WORKERS_MAX
            }
            Awaited::Members(..) => 0,
        };
        let Some(workers) = &mut self.0.state.workers else { return };
        let is_live = |node| cx.node.cluster.is_live(node);
        let idle = std::iter::from_fn(|| workers.pop(awaited, is_live, cx.now));
        for IdleWorker { requester, number } in idle.take(count) {
            let response = Response::Value(ValueResponse::JobAvailable);
            DeferredResponse { to: requester, number, response }.send(cx.out);
        }
    }
}
