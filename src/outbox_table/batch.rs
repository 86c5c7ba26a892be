//! Runs the commands of several rows. Those for one channel run one after another, in the order of their ids, and those
//! for different channels together. A command that names no channel waits for all before it, and all behind it wait
//! for it.
use std::borrow::Cow;
use std::collections::BTreeMap;

use futures_util::stream::{StreamExt as _, iter};
use serde::Deserialize;

use super::OutboxNode;
use super::lease::ReaderLease;

/// Channels whose commands run at the same time.
const CONCURRENCY_MAX: usize = 32;

/// A row of the table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OutboxRow {
    /// Which one it is.
    pub id: RowId,
    /// A method of the server API.
    pub method: String,
    /// Its parameters in JSON, or why there are none.
    pub payload: Result<String, &'static str>,
}

/// Names a row as it was written. Emptying the table may give its number to another one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowId {
    /// The column `id`. Rows run in the order of these numbers.
    pub number: i64,
    /// The number of the transaction that wrote the row.
    pub xmin: String,
}

/// Why a command isn't done.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommandFailure {
    /// It can be done later; the text says what is missing.
    Retryable(String),
    /// It can never be done as it is, for this reason.
    Refused(String),
}

/// The outcome of a batch of rows. Rows that it doesn't name are to run again.
#[derive(PartialEq, Eq, Debug, Default)]
pub struct BatchOutcome {
    /// The rows whose commands are done.
    pub done: Vec<RowId>,
    /// Refused rows, with the reasons.
    pub refused: Vec<(RowId, String)>,
    /// Why a row must wait, if one must.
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

/// Runs rows that are in the order of their ids. After one that must wait, no row of the same channel runs. None begins
/// after the lease, because then another node may run them.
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
                Some("the node has lost the table's lock while it ran rows".to_owned());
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
