//! Executes the commands of a batch of rows. Commands for the same channel run sequentially, in id order; commands for
//! different channels run concurrently. A command without a channel is a barrier: it waits for all earlier commands,
//! and all later ones wait for it.
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;

use async_trait::async_trait;
use futures_util::stream::{StreamExt as _, iter};
use serde::Deserialize;

use super::lease::ReaderLease;
use super::ownership::ClusterIdentity;

/// Maximum number of channels whose commands run concurrently.
const CONCURRENCY_MAX: usize = 32;

/// The interface of the node that the outbox reader uses.
#[async_trait]
pub trait OutboxNode: Send + Sync + 'static {
    /// Whether this node is currently the reader: the one node of the cluster that reads the table.
    async fn is_reader(&self) -> bool;

    /// The identity of this node's cluster; `None` until the node has founded or joined one. Fails if the node can't
    /// store it.
    async fn cluster(&self) -> io::Result<Option<ClusterIdentity>>;

    /// Calls a method of the server API with the parameters in the row `id`.
    async fn call(&self, id: &RowId, method: &str, payload: &str) -> Result<(), CommandFailure>;
}

/// A row of the table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OutboxRow {
    /// The row's identity.
    pub id: RowId,
    /// A method of the server API.
    pub method: String,
    /// Its JSON parameters, or the reason why they can't be read.
    pub payload: Result<String, &'static str>,
}

/// Identifies one version of a row. After the table is truncated, another row may get the same number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowId {
    /// The `id` column. Rows are executed in this order.
    pub number: i64,
    /// The id of the transaction that wrote the row.
    pub xmin: String,
}

/// Why a command failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommandFailure {
    /// A temporary failure, with its cause.
    Retryable(String),
    /// A permanent failure, with its cause.
    Refused(String),
}

/// The outcome of a batch of rows. Rows that it doesn't list must be retried.
#[derive(PartialEq, Eq, Debug, Default)]
pub struct BatchOutcome {
    /// The rows whose commands are done.
    pub done: Vec<RowId>,
    /// The rows that failed permanently, with the reasons.
    pub refused: Vec<(RowId, String)>,
    /// Why a row must be retried, if one must.
    pub retry_reason: Option<String>,
}

impl OutboxRow {
    /// The channel that the command names.
    fn channel(&self) -> Option<Cow<'_, str>> {
        #[derive(Deserialize)]
        struct PayloadChannel<'a> {
            #[serde(borrow)]
            channel: Option<Cow<'a, str>>,
        }
        serde_json::from_str::<PayloadChannel<'_>>(self.payload.as_deref().ok()?).ok()?.channel
    }
}

/// Executes rows, which must be sorted by id. After a row that must be retried, no later row of the same channel runs.
/// No row starts after the lease has expired, because another node may then execute it.
pub async fn run_batch(
    rows: &[OutboxRow],
    node: &dyn OutboxNode,
    lease: &ReaderLease,
) -> BatchOutcome {
    let mut outcome = BatchOutcome::default();
    let is_barrier = |row: &OutboxRow| row.channel().is_none();
    for rows in rows.chunk_by(|previous, next| !is_barrier(previous) && !is_barrier(next)) {
        let mut channels: BTreeMap<_, Vec<&OutboxRow>> = BTreeMap::new();
        for row in rows {
            channels.entry(row.channel()).or_default().push(row);
        }
        let mut runs = Vec::with_capacity(channels.len());
        for rows in channels.into_values() {
            runs.push(run_in_order(rows, node, lease));
        }
        let channel_outcomes: Vec<BatchOutcome> =
            iter(runs).buffer_unordered(CONCURRENCY_MAX).collect().await;
        for channel_outcome in channel_outcomes {
            outcome.done.extend(channel_outcome.done);
            outcome.refused.extend(channel_outcome.refused);
            outcome.retry_reason = outcome.retry_reason.or(channel_outcome.retry_reason);
        }
        if outcome.retry_reason.is_some() {
            break;
        }
    }
    outcome
}

async fn run_in_order(
    rows: Vec<&OutboxRow>,
    node: &dyn OutboxNode,
    lease: &ReaderLease,
) -> BatchOutcome {
    let mut outcome = BatchOutcome::default();
    for row in rows {
        if !lease.is_valid() {
            outcome.retry_reason =
                Some("the node lost the table's lock while it was executing rows".to_owned());
            break;
        }
        let result = match &row.payload {
            Ok(payload) => node.call(&row.id, &row.method, payload).await,
            Err(reason) => Err(CommandFailure::Refused((*reason).to_owned())),
        };
        match result {
            Ok(()) => outcome.done.push(row.id.clone()),
            Err(CommandFailure::Refused(reason)) => outcome.refused.push((row.id.clone(), reason)),
            Err(CommandFailure::Retryable(reason)) => {
                outcome.retry_reason = Some(reason);
                break;
            }
        }
    }
    outcome
}
