//! The transactional outbox: publishes the rows of a PostgreSQL table. An application inserts them in the same
//! transaction as its own data, so a message is sent if and only if that data is committed.
//!
//! - [`batch`]: the order in which rows are executed, and which ones are done, refused or retried.
//! - [`row_range`]: the range of the table that is read next.
//! - [`session`]: the database connection; [`statements`]: its SQL statements.
//! - [`ownership`]: which cluster may read the table; [`owner_record`]: how the database stores that.
//! - [`lease`]: how long a node may execute rows without a response from the database.
//! - [`settings`]: the location of the table; [`certificate`]: verifies the database's TLS certificate.
//! - [`logger`]: rate-limited logging.
//!
//! One node of the cluster reads a table: the preferred owner of a key derived from the table's name. So another node
//! takes over when it dies. An advisory lock in the database excludes a second reader while the nodes disagree.
//!
//! A row is deleted once its command is done. If the reader dies before that, the next reader executes the command
//! again, with the same idempotency key.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod batch;
pub mod certificate;
pub mod lease;
pub mod logger;
pub mod owner_record;
pub mod ownership;
pub mod row_range;
pub mod session;
pub mod settings;
pub mod statements;
#[cfg(test)]
mod tests;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::select;
use tokio::time::{Instant, sleep, timeout};

pub use batch::OutboxNode;
use batch::{BatchOutcome, OutboxRow, run_batch};
use logger::OutboxLogger;
use orbweb_protocol::identity::ClusterId;
use orbweb_runtime::faults::Faults;
pub use ownership::ClusterIdentity;
use ownership::Ownership;
use row_range::RowRange;
use session::{DatabaseSession, SessionError};
pub use settings::{OutboxSettings, SettingsError};
use statements::ROWS_MAX;

/// The interval at which the node checks whether it is the reader and whether its cluster owns the table, retries after
/// an error, and polls the table if no notification arrives.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the table whenever this node is the reader, until the task is aborted.
pub async fn run(settings: OutboxSettings, node: Arc<dyn OutboxNode>, faults: Faults) {
    let (mut logger, mut uncommitted) = (OutboxLogger::new(faults), BatchOutcome::default());
    let (mut ownership, mut announced_id) = (Ownership::default(), None);
    loop {
        if node.is_reader().await {
            let result = consume(&settings, &*node, &mut ownership, &mut logger, &mut uncommitted);
            if let Err(error) = result.await {
                logger.log_failure(&error.to_string());
            }
        } else {
            logger.log_stopped(settings.table());
            let result = announce_id(&settings, &*node, &mut ownership, &mut announced_id);
            if let Err(error) = result.await {
                // The reader reports the same failure.
                tracing::debug!(%error, "outbox.id_not_updated");
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Updates the owner record once after each change of the cluster's id. This node may have claimed the table under a
/// former id, which the reader doesn't know.
async fn announce_id(
    settings: &OutboxSettings,
    node: &dyn OutboxNode,
    ownership: &mut Ownership,
    announced_id: &mut Option<ClusterId>,
) -> Result<(), SessionError> {
    let Some(cluster) = node.cluster().await? else { return Ok(()) };
    ownership.observe(&cluster);
    if ownership.has_former_ids() && *announced_id != Some(cluster.id) {
        DatabaseSession::open(settings).await?.update_owner_id(cluster.id, ownership).await?;
        *announced_id = Some(cluster.id);
    }
    Ok(())
}

/// Processes rows until this node is no longer the reader. `uncommitted` holds the outcome of rows that were executed
/// but not yet deleted or marked in the database.
async fn consume(
    settings: &OutboxSettings,
    node: &dyn OutboxNode,
    ownership: &mut Ownership,
    logger: &mut OutboxLogger,
    uncommitted: &mut BatchOutcome,
) -> Result<(), SessionError> {
    let session = DatabaseSession::open(settings).await?;
    let mut range = RowRange::FULL;
    let mut next_claim_at = Instant::now();
    while node.is_reader().await {
        if Instant::now() >= next_claim_at {
            let Some(cluster) = node.cluster().await? else { break };
            ownership.observe(&cluster);
            session.claim(&cluster, ownership).await?;
            next_claim_at = Instant::now() + POLL_INTERVAL;
        }

        let is_full_scan = range.is_full();
        let rows = session.begin(&mut range).await?;
        logger.log_reading(settings.table());
        if *uncommitted != BatchOutcome::default() {
            session.commit(uncommitted).await?;
            // Some of the rows just read were already executed.
            (*uncommitted, range) = (BatchOutcome::default(), RowRange::FULL);
            continue;
        }
        *uncommitted = run_rows(&session, &rows, node).await;
        let store_error = session.commit(uncommitted).await?;
        let outcome = std::mem::take(uncommitted);
        for (id, reason) in &outcome.refused {
            logger.log_refused(id.number, reason);
        }
        if let Some(error) = &store_error {
            logger.log_retry(&format!("cannot write the `error` column: {error}"));
            sleep(POLL_INTERVAL).await;
        }
        if let Some(reason) = outcome.retry_reason {
            logger.log_retry(&reason);
            range = RowRange::FULL;
            sleep(POLL_INTERVAL).await;
            continue;
        }

        if store_error.is_none() {
            logger.record_progress();
        }
        if is_full_scan && rows.len() < ROWS_MAX {
            timeout(POLL_INTERVAL, session.notified()).await.unwrap_or(Ok(()))?;
        }
    }
    Ok(())
}

/// Executes rows, and keeps the lock alive meanwhile.
async fn run_rows(
    session: &DatabaseSession,
    rows: &[OutboxRow],
    node: &dyn OutboxNode,
) -> BatchOutcome {
    let mut batch = pin!(run_batch(rows, node, session.lease()));
    select! {
        biased;
        outcome = &mut batch => outcome,
        // The lock is lost, but the commands in flight run to completion.
        () = session.keep_alive() => batch.await,
    }
}
