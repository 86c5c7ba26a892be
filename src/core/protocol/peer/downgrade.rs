//! Downgrades frames for a cluster with nodes of version 4, which close the link if they read an unknown field.
use std::sync::Arc;

use super::{
    Change, Operation, OperationBody, Outcome, PeerFrame, Query, Response, ValueSnapshot,
    ValuesSnapshot,
};
use crate::codes::ErrorCode;
use crate::value::{StepOutcome, ValueEdit, ValueQuery, ValueReply, ValueRequest, ValueResponse};

impl Query {
    /// Whether version 4 has no equivalent of this query.
    pub fn needs_version_5(&self) -> bool {
        matches!(self, Self::Export(_)) || matches!(self, Self::Values(it) if it.needs_version_5())
    }
}

impl OperationBody {
    /// Whether version 4 has no equivalent of this operation.
    pub fn needs_version_5(&self) -> bool {
        matches!(self, Self::Restore(_))
            || matches!(self, Self::Values(it) if it.request.needs_version_5())
    }
}

impl PeerFrame {
    /// Whether version 4 has no equivalent of this request, so that it must not be sent.
    pub fn needs_version_5(&self) -> bool {
        match self {
            Self::Query { query, .. } => query.needs_version_5(),
            Self::Operation(Operation { body, .. }) => body.needs_version_5(),
            _ => false,
        }
    }

    /// Removes the fields that version 5 added to the frames of earlier versions.
    pub fn downgrade(&mut self) {
        match self {
            Self::Replicate { tails } => {
                tails.iter_mut().flat_map(|tail| &mut tail.changes).for_each(downgrade_change);
            }
            Self::Pulled { snapshots, .. } => {
                let parts =
                    snapshots.iter_mut().filter_map(|snapshot| snapshot.extensions.as_deref_mut());
                for part in parts {
                    (part.table_part, part.records_part) = (None, None);
                    part.values.iter_mut().for_each(downgrade_values);
                }
            }
            Self::Operation(operation) => {
                if let OperationBody::Values(values) = &mut operation.body {
                    downgrade_request(&mut values.request);
                }
            }
            Self::Query { query: Query::Values(query), .. } => {
                if let ValueQuery::Metadata(key) = query {
                    *query = ValueQuery::Read(key.clone());
                }
            }
            Self::Response { response: Response::Value(ValueResponse::State(state)), .. } => {
                state.version.absent_at = None;
                state.value.take_if(|value| value.kind().is_some());
            }
            Self::Response {
                response: Response::Value(ValueResponse::Keys { keys, .. }), ..
            } => {
                keys.retain(|key| key.group().is_none());
            }
            Self::Result { outcome, .. } => {
                if matches!(outcome, Outcome::Values(reply) if needs_version_5(reply)) {
                    *outcome = Outcome::Failed(ErrorCode::Internal);
                }
            }
            Self::Follow { slots } => slots.iter_mut().for_each(|slot| slot.urgent = false),
            Self::Promise(response) => response.replica_sets.clear(),
            _ => {}
        }
    }
}

fn downgrade_request(request: &mut Arc<ValueRequest>) {
    let ValueRequest::Run(transaction) = Arc::make_mut(request) else { return };
    transaction.guards.iter_mut().for_each(|guard| guard.version.absent_at = None);
    for step in transaction.steps.iter_mut().filter(|step| step.edit == ValueEdit::Length) {
        (step.edit, step.return_previous) = (ValueEdit::ReadOnly, true);
    }
}

fn downgrade_change(logged: &mut Arc<Change>) {
    match &**logged {
        Change::Values { change, lowest_pending, link }
            if link.is_some()
                || change.values.iter().any(|it| it.in_transaction || it.needs_version_5())
                || change.replies.iter().flat_map(|it| &it.reply).any(needs_version_5) =>
        {
            let (mut change, lowest_pending) = (change.clone(), *lowest_pending);
            downgrade_values(Arc::make_mut(&mut change));
            *logged = Arc::new(Change::Values { change, lowest_pending, link: None });
        }
        Change::User { range: Some(_), .. } | Change::IdempotencyKey { range: Some(_), .. } => {
            if let Change::User { range, .. } | Change::IdempotencyKey { range, .. } =
                Arc::make_mut(logged)
            {
                *range = None;
            }
        }
        // Replace the change with a no-op, so that it keeps its index.
        Change::TakeOverValues { .. } | Change::ForgetRequesters { .. } => {
            *logged = Arc::new(Change::PurgeValueTombstones { keys: vec![] });
        }
        _ => {}
    }
}

/// The owner sends new snapshots to make up for the deltas.
fn downgrade_values(snapshot: &mut ValuesSnapshot) {
    snapshot.deltas.clear();
    snapshot.values.retain(|value| !ValueSnapshot::needs_version_5(value));
    snapshot.replies.iter_mut().for_each(|it| _ = it.reply.take_if(|reply| needs_version_5(reply)));
    snapshot.values.iter_mut().for_each(|value| value.in_transaction = false);
}

fn needs_version_5(reply: &ValueReply) -> bool {
    let has_collection = |outcome: &StepOutcome| {
        outcome.output.is_some() || outcome.previous.as_ref().is_some_and(|it| it.kind().is_some())
    };
    matches!(reply, ValueReply::Script(_))
        || matches!(reply, ValueReply::Executed(outcomes) if outcomes.iter().any(has_collection))
}
