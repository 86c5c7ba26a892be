//! Executes the commands of a batch of rows. Commands that share a channel or an inbox run sequentially, in id order;
//! others run concurrently. A command that names neither is a barrier: it waits for all earlier commands, and all later
//! ones wait for it.
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use async_trait::async_trait;
use futures_util::stream::{StreamExt as _, iter};
use serde::Deserialize;

use super::lease::ReaderLease;
use super::ownership::ClusterIdentity;
use orbweb_protocol::channel::Channel;

/// Maximum number of commands that run concurrently.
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
    /// The channels and inboxes that the command affects. A barrier has none.
    fn channels(&self) -> Option<Vec<Channel>> {
        #[derive(Deserialize)]
        struct Addressees {
            channel: Option<String>,
            channels: Option<Vec<String>>,
            user: Option<String>,
            users: Option<Vec<String>>,
        }
        let named: Addressees = serde_json::from_str(self.payload.as_deref().ok()?).ok()?;
        let (channels, users) = match self.method.as_str() {
            "broadcast" => (named.channels?, Vec::new()),
            "send" => (Vec::new(), named.users?),
            _ => (vec![named.channel?], Vec::from_iter(named.user)),
        };

        let channels = channels.iter().map(|name| Channel::parse(name).ok());
        channels.chain(users.iter().map(|user| Channel::inbox(user).ok())).collect()
    }
}

/// Rows that may run concurrently, each with its channels.
type Round<'a> = Vec<(&'a OutboxRow, Option<Vec<Channel>>)>;

/// Puts each row into the first round after those of the rows that it waits for.
fn plan_rounds(rows: &[OutboxRow]) -> Vec<Round<'_>> {
    let mut rounds: Vec<Round<'_>> = Vec::new();
    let (mut after_barrier, mut after_channel) = (0, BTreeMap::new());
    for row in rows {
        let channels = row.channels();
        let round = channels.as_ref().map_or(rounds.len(), |channels| {
            let earlier = channels.iter().filter_map(|it| after_channel.get(it).copied());
            earlier.fold(after_barrier, usize::max)
        });
        match &channels {
            Some(channels) => {
                after_channel.extend(channels.iter().map(|it| (it.clone(), round + 1)))
            }
            None => after_barrier = round + 1,
        }

        rounds.resize_with(rounds.len().max(round + 1), Vec::new);
        rounds[round].push((row, channels));
    }
    rounds
}

/// Executes rows, which must be sorted by id. After a row that must be retried, none runs that waits for it. No row
/// starts after the lease has expired, because another node may then execute it.
pub async fn run_batch(
    rows: &[OutboxRow],
    node: &dyn OutboxNode,
    lease: &ReaderLease,
) -> BatchOutcome {
    let (mut outcome, mut blocked) = (BatchOutcome::default(), BTreeSet::new());
    for round in plan_rounds(rows) {
        let has_barrier = round.iter().any(|(_, channels)| channels.is_none());
        if has_barrier && outcome.retry_reason.is_some() {
            break;
        }

        let mut runs = Vec::with_capacity(round.len());
        for (row, channels) in round {
            let channels = channels.unwrap_or_default();
            match channels.iter().any(|channel| blocked.contains(channel)) {
                true => blocked.extend(channels),
                false => runs.push(async move { (row, channels, run_row(row, node, lease).await) }),
            }
        }

        let results: Vec<_> = iter(runs).buffer_unordered(CONCURRENCY_MAX).collect().await;
        for (row, channels, result) in results {
            match result {
                Ok(()) => outcome.done.push(row.id.clone()),
                Err(CommandFailure::Refused(reason)) => {
                    outcome.refused.push((row.id.clone(), reason))
                }
                Err(CommandFailure::Retryable(reason)) => {
                    outcome.retry_reason = Some(reason);
                    blocked.extend(channels);
                }
            }
        }
        if has_barrier && outcome.retry_reason.is_some() {
            break;
        }
    }
    outcome
}

async fn run_row(
    row: &OutboxRow,
    node: &dyn OutboxNode,
    lease: &ReaderLease,
) -> Result<(), CommandFailure> {
    if !lease.is_valid() {
        let reason = "the node lost the table's lock while it was executing rows";
        return Err(CommandFailure::Retryable(reason.to_owned()));
    }

    let payload = row.payload.as_ref().map_err(|it| CommandFailure::Refused((*it).to_owned()))?;
    node.call(&row.id, &row.method, payload).await
}
