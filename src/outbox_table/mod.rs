//! Publishes the rows of a table in PostgreSQL. An application writes them in the same transaction as its own data, so
//! a message is sent if that data is there, and only then.
//!
//! - [`batch`]: the order in which rows run, and which ones are done, refused or left.
//! - [`span`]: the part of the table that is read next.
//! - [`session`]: the connection to the database; [`statements`]: what it asks there.
//! - [`lease`]: how long a node may run rows without a word from the database.
//! - [`settings`]: where the table is; [`certificate`]: whether its database is the right one.
//! - [`logger`]: what the log says.
//!
//! One node of the cluster reads a table: the home of a key that is made of the table's name. So another node goes on
//! when it dies. A lock in the database keeps a second reader out while the nodes don't agree.
//!
//! A row is deleted once its command is done. If the reader dies before that, the next one runs the command again, with
//! the same idempotency key.
pub mod batch;
pub mod certificate;
pub mod lease;
pub mod logger;
pub mod row_range;
pub mod session;
pub mod settings;
pub mod statements;
#[cfg(test)]
mod tests;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::select;
use tokio::time::{sleep, timeout};

use batch::{BatchOutcome, CommandFailure, OutboxRow, RowId, run_batch};
use logger::OutboxLogger;
use row_range::RowRange;
use session::{DatabaseSession, SessionError};
pub use settings::{OutboxSettings, SettingsError};
use statements::ROWS_MAX;

/// Pause between two looks at whether this node is to read, before another try after an error, and between two looks at
/// the table if nobody tells of new rows.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The node, as the reader of a table needs it.
#[async_trait]
pub trait OutboxNode: Send + Sync + 'static {
    /// Whether this node is to read the table now.
    async fn is_reader(&self) -> bool;

    /// Calls a method of the server API with the parameters in the row `id`.
    async fn call(&self, id: &RowId, method: &str, payload: &str) -> Result<(), CommandFailure>;
}

/// Reads the table whenever this node is to do it, until the task is aborted.
pub async fn run(settings: OutboxSettings, node: Arc<dyn OutboxNode>) {
    let (mut logger, mut uncommitted) = (OutboxLogger::default(), BatchOutcome::default());
    loop {
        if node.is_reader().await {
            match consume(&settings, &*node, &mut logger, &mut uncommitted).await {
                Ok(()) => {}
                Err(SessionError::Locked) => tracing::debug!("outbox.taken"),
                Err(error) => logger.log_failure(&error.to_string()),
            }
        } else {
            logger.log_stopped(settings.table());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Reads until another node is to do it. `uncommitted` has the rows that ran, and of which the database doesn't know it yet.
async fn consume(
    settings: &OutboxSettings,
    node: &dyn OutboxNode,
    logger: &mut OutboxLogger,
    uncommitted: &mut BatchOutcome,
) -> Result<(), SessionError> {
    let session = DatabaseSession::open(settings).await?;
    let mut range = RowRange::FULL;
    while node.is_reader().await {
        let is_full_scan = range.is_full();
        let rows = session.begin(&mut range).await?;
        logger.log_reading(settings.table());
        if *uncommitted != BatchOutcome::default() {
            session.commit(uncommitted).await?;
            // Some of these rows were among those that ran.
            (*uncommitted, range) = (BatchOutcome::default(), RowRange::FULL);
            continue;
        }
        *uncommitted = run_rows(&session, &rows, node).await;
        let store_error = session.commit(uncommitted).await?;
        let outcome = std::mem::take(uncommitted);
        for (id, reason) in &outcome.refused {
            logger.log_refused(id.number, reason);
        }
        if let Some(error) = store_error {
            logger.log_retry(&format!("the column `error` can't be written: {error}"));
            sleep(POLL_INTERVAL).await;
        }
        if let Some(reason) = outcome.retry_reason {
            logger.log_retry(&reason);
            range = RowRange::FULL;
            sleep(POLL_INTERVAL).await;
        } else if is_full_scan && rows.len() < ROWS_MAX {
            timeout(POLL_INTERVAL, session.notified()).await.unwrap_or(Ok(()))?;
        }
    }
    Ok(())
}

/// Runs rows, and keeps the lock meanwhile.
async fn run_rows(
    session: &DatabaseSession,
    rows: &[OutboxRow],
    node: &dyn OutboxNode,
) -> BatchOutcome {
    let mut batch = pin!(run_batch(rows, node, session.lease()));
    select! {
        biased;
        outcome = &mut batch => outcome,
        // Those that have begun end by themselves.
        () = session.keep_alive() => batch.await,
    }
}
