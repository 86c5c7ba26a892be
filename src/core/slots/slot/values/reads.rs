//! Serves queries for values. A response has the values as they are when the query arrives. If they are uncommitted,
//! the owner defers the response until the commit. So a key that changes constantly can still be read.
use super::OwnedValues;
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::{NodeState, SlotContext, SlotState};
use crate::slot::waiters::{DEFERRED_MAX, DeferredResponse};
use orbweb_primitives::lazy_box::HasEmpty as _;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{Lane, PeerFrame, Response};
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{
    STEP_OVERHEAD_BYTES, StepOutcome, TRANSACTION_BYTES_MAX, ValueKey, ValueQuery, ValueResponse,
    ValueState, run_reads,
};
use orbweb_replication::{CommitRule, SetPhase};
use orbweb_values::table::ValueTable;
use orbweb_values::workers::Awaited;

/// The state of a key of an owned slot, if the owner may serve it at once.
pub(crate) fn current_value(
    slot: &SlotState,
    key: &ValueKey,
    node: &NodeState,
    now: Millis,
) -> Option<ValueState> {
    let owner = slot.owner()?;
    let table = slot.data().map_or(ValueTable::EMPTY, |data| &data.values);
    let state = table.committed_state(key, now)?;
    if state.value.is_none() && table.is_misplaced(key) {
        return None;
    }

    let is_ready = owner.set_phase(node, now) == SetPhase::Serving;
    (is_ready && owner.has_lease(CommitRule::RegisteredSet, slot.id, now, node)).then_some(state)
}

impl OwnedValues<'_, '_> {
    /// Whether a query can be served at once. If not, it waits for the slot's registered replicas, or for a read lease.
    pub(in crate::slot) fn accepts_reads(
        &mut self,
        keys: &[ValueKey],
        received_at: Millis,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        if self.may_be_stale(cx) {
            return self.is_refusing(cx);
        }
        if self.0.protocol().request_set(cx) != SetPhase::Serving {
            return false;
        }
        if keys.iter().any(|key| self.is_expiry_held(key, cx.now)) {
            return false;
        }

        self.0.owner.ensure_lease(CommitRule::RegisteredSet, self.0.id, received_at, cx)
    }

    /// Logs the removal of an expired key, before any client sees it as expired. Returns false if the replication log
    /// is full.
    fn log_expiry(&mut self, key: &ValueKey, cx: &mut SlotContext<'_>) -> bool {
        if !self.table().has_expired(key, cx.now) {
            return true;
        }
        let removed = self.remove(vec![key.clone()], cx);
        cx.node.app.counters.values_expired += removed as u64;
        removed > 0
    }

    /// Responds to a requester's query with this `number`, at once or after a commit.
    pub(in crate::slot) fn handle_query(
        &mut self,
        to: Incarnation,
        number: u64,
        query: &ValueQuery,
        cx: &mut SlotContext<'_>,
    ) {
        let refusal = |code| DeferredResponse { to, number, response: Response::Failed(code) };
        if !query.is_wait()
            && let Some(code) = self.obstacle(cx)
        {
            return refusal(code).send(cx.out);
        }
        if !query.is_wait() && !query.keys().iter().all(|key| self.log_expiry(key, cx)) {
            // The requester retries.
            return cx.out.send(to, Lane::Data, PeerFrame::NotOwner { number, owner: None });
        }
        let table = self.table();
        // Until a key has moved, its value here is the current one.
        let has_moved =
            |key: &ValueKey| table.is_misplaced(key) && !table.state(key, cx.now).version.exists;
        let checks_placement = !self.may_be_stale(cx);
        let (response, is_committed) = match query {
            _ if checks_placement && query.keys().iter().any(has_moved) => {
                (Response::Value(ValueResponse::Misplaced), false)
            }
            ValueQuery::Reserve(queue) => {
                return self.reserve(&Awaited::Job(queue.clone()), to, number, cx);
            }
            ValueQuery::AwaitEntries(key, after) => {
                return self.await_entries(key, *after, to, number, cx);
            }
            ValueQuery::AwaitMembers(key, kind) => {
                return self.reserve(&Awaited::Members(key.clone(), *kind), to, number, cx);
            }
            ValueQuery::Read(key) => {
                let state = ValueResponse::State(table.state(key, cx.now).without_many_members());
                (Response::Value(state), table.is_committed(key))
            }
            ValueQuery::Metadata(key) => {
                let state = ValueResponse::State(table.state(key, cx.now).without_bytes());
                (Response::Value(state), table.is_committed(key))
            }
            ValueQuery::Members(key, op) => {
                let outcome = StepOutcome::of_page(op, table.value(key, cx.now).as_ref());
                (Response::Value(ValueResponse::Outcome(outcome)), table.is_committed(key))
            }
            ValueQuery::Many { keys, needs_bytes } => (
                read_many(table, keys, *needs_bytes, cx.now),
                keys.iter().all(|key| table.is_committed(key)),
            ),
            ValueQuery::Batch { keys, reads } => {
                let outcomes = run_reads(keys, reads, |key| Some(table.state(key, cx.now)));
                let response = ValueResponse::Outcomes(outcomes.expect("each key has a state"));
                (Response::Value(response), keys.iter().all(|key| table.is_committed(key)))
            }
            ValueQuery::Page { key, op, reader } => {
                let current = table.state(key, cx.now);
                let is_committed = table.is_committed(key);

                // This schedules the slot's expiry, which drops the version if its reader stops.
                self.0.open_data(cx.node);
                let reads = self.0.state.paged_reads.get_or_insert_default();
                (Response::Value(reads.read(*reader, op, current, cx.now)), is_committed)
            }
            ValueQuery::List { space, from, .. } => {
                (Response::Value(table.list(*space, *from, cx.now)), false)
            }
        };
        let response = DeferredResponse { to, number, response };
        let log = self
            .0
            .owner
            .log_mut()
            .filter(|_| !is_committed && !is_disabled(Rule::ValuesReadCommitted));
        let last = log.and_then(|log| log.uncommitted_mut().rfind(|it| it.change.writes_values()));
        match last.map(|it| &mut it.waiters) {
            None => response.send(cx.out),
            Some(_) if cx.node.disk.has_failed() => refusal(ErrorCode::NoDisk).send(cx.out),
            Some(waiting) if waiting.responses.len() < DEFERRED_MAX => {
                cx.node.app.counters.queries_deferred += 1;
                waiting.responses.push(response);
            }
            Some(_) => cx.out.send(to, Lane::Data, PeerFrame::NotOwner { number, owner: None }),
        }
    }
}

fn read_many(table: &ValueTable, keys: &[ValueKey], needs_bytes: bool, now: Millis) -> Response {
    let mut budget = TRANSACTION_BYTES_MAX;
    let read = |key| {
        let state = table.state(key, now);
        let is_string = state.value.as_ref().is_some_and(|value| value.kind().is_none());
        let state = if needs_bytes && is_string { state } else { state.without_bytes() };
        budget = budget.checked_sub(
            state.value.as_ref().map_or(0, |it| it.bytes.len()) + STEP_OVERHEAD_BYTES,
        )?;
        Some(state)
    };
    let states = keys.iter().map(read).collect::<Option<_>>().map(ValueResponse::States);
    states.map_or(Response::Failed(ErrorCode::LimitExceeded), Response::Value)
}
