//! A connection to the outbox database. Rows are read, executed and deleted in one transaction, under an advisory lock
//! that excludes other readers. The database aborts the transaction of an idle node, so the lock is released soon after
//! a node's machine has died. No required state outlives a transaction, so a connection pooler may run each one on a
//! different connection.
use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{try_join, try_join3};
use thiserror::Error;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{AsyncMessage, Client};

use super::batch::{BatchOutcome, OutboxRow, RowId};
use super::lease::ReaderLease;
use super::owner_record::{OwnerObject, OwnerRecord};
use super::ownership::{ClusterIdentity, Decision, Ownership};
use super::row_range::RowRange;
use super::settings::{OutboxSettings, error_chain};
use super::statements::Statements;
use orbweb_protocol::identity::ClusterId;
use orbweb_runtime::tasks;

/// The timeout of one database request.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// While rows are executing, this node pings the database at this interval.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The first half of the lock key, the same for all tables: the bytes of "orbw". The second half is a hash of the table
/// name.
const LOCK_NAMESPACE: i32 = i32::from_be_bytes(*b"orbw");
/// A failure reason of this many characters fits into nearly every `error` column.
const SHORT_REASON_CHARS_MAX: usize = 40;

/// Why the table can't be read.
#[derive(Debug, Error)]
pub enum SessionError {
    /// Another node holds the lock.
    #[error("another node reads the table")]
    Locked,
    /// Another cluster owns the table.
    #[error(
        "the table belongs to another cluster, named {name:?}: remove `outbox.database` here, or move the table to \
         this cluster with the SQL `{move_statement}`"
    )]
    OtherCluster {
        /// That cluster's name.
        name: String,
        /// The SQL that makes this cluster the owner.
        move_statement: String,
    },
    /// The owner record changed between reading and writing it.
    #[error("the owner of the table has just changed")]
    OwnerChanged,
    /// The large object for the owner record has other contents.
    #[error(
        "the large object {0} should name the table's owner, but has other contents: if it isn't your application's, \
         delete it with the SQL `SELECT lo_unlink({0});`, otherwise rename the table"
    )]
    InvalidOwner(u32),
    /// The node can't store its identity.
    #[error("cannot store the node's id in `data_dir`: {0}")]
    Identity(#[from] std::io::Error),
    /// The database returned an error, or is unreachable.
    #[error("the database at `outbox.database`: {}", error_chain(.0))]
    Database(#[from] tokio_postgres::Error),
    /// A request timed out.
    #[error("the database at `outbox.database` didn't respond within 30 s")]
    Timeout,
    /// The connection closed while it was idle.
    #[error("the database at `outbox.database` closed the connection")]
    Closed,
    /// The database is read-only. Rows couldn't be deleted, and would be published again.
    #[error("the database at `outbox.database` is read-only")]
    ReadOnly,
    /// The table doesn't exist, or isn't visible to the user.
    #[error("the database at `outbox.database` has no table {0} that is visible to this user")]
    NoTable(String),
}

/// A connection to the outbox database. The database releases the lock when this is dropped.
#[derive(Debug)]
pub struct DatabaseSession {
    client: Client,
    new_rows: Arc<Notify>,
    /// The table name as configured, which is the same on all nodes.
    table: String,
    statements: Statements,
    owner: OwnerObject,
    lease: ReaderLease,
}

/// The owner of the table as it was read. A table without an owner has neither bytes nor a record.
struct StoredOwner {
    bytes: Option<Vec<u8>>,
    record: Option<OwnerRecord>,
    /// The database's time, in Unix seconds.
    now: i64,
}

impl DatabaseSession {
    /// Connects, and subscribes to notifications of new rows.
    pub async fn open(settings: &OutboxSettings) -> Result<Self, SessionError> {
        let (client, mut connection) =
            with_timeout(settings.database().connect(settings.tls())).await?;
        let new_rows = Arc::new(Notify::new());
        let notifier = new_rows.clone();
        tasks::spawn_isolated(async move {
            while let Some(Ok(message)) = poll_fn(|cx| connection.poll_message(cx)).await {
                if matches!(message, AsyncMessage::Notification(_)) {
                    notifier.notify_one();
                }
            }
            drop(connection);
            notifier.notify_one();
        });
        let table = settings.table().to_owned();
        let statements =
            with_timeout(Statements::for_table(&client, settings.schema(), &table)).await?;
        let qualified = || settings.schema().map_or(table.clone(), |it| format!("{it}.{table}"));
        let statements = statements.ok_or_else(|| SessionError::NoTable(qualified()))?;
        with_timeout(client.batch_execute(&statements.listen)).await?;
        let owner = with_timeout(OwnerObject::of_table(&client, &statements.table)).await?;
        Ok(Self { client, new_rows, table, statements, owner, lease: ReaderLease::expired() })
    }

    /// Fails unless this cluster owns the table, or can become its owner. It takes no lock, so another cluster doesn't
    /// delay the owner.
    pub async fn claim(
        &self,
        cluster: &ClusterIdentity,
        ownership: &mut Ownership,
    ) -> Result<(), SessionError> {
        let stored = self.read_owner().await?;
        match ownership.decide(cluster, stored.record.as_ref(), stored.now) {
            Decision::Keep => Ok(()),
            Decision::Write(record) => self.write_owner(&stored, &record).await,
            Decision::Yield => Err(SessionError::OtherCluster {
                name: stored.record.map(|record| record.name).unwrap_or_default(),
                move_statement: self.owner.move_statement(cluster.id),
            }),
        }
    }

    /// Puts this cluster's current id into the owner record, if that has a former one.
    pub async fn update_owner_id(
        &self,
        id: ClusterId,
        ownership: &Ownership,
    ) -> Result<(), SessionError> {
        let stored = self.read_owner().await?;
        match &stored.record {
            Some(record) if record.id != id && ownership.is_own(record) => {
                self.write_owner(&stored, &OwnerRecord { id, ..record.clone() }).await
            }
            _ => Ok(()),
        }
    }

    async fn read_owner(&self) -> Result<StoredOwner, SessionError> {
        let (bytes, now) = with_timeout(self.owner.read(&self.client)).await?;
        let parse =
            |bytes| OwnerRecord::parse(bytes).ok_or(SessionError::InvalidOwner(self.owner.0));
        let record = bytes.as_deref().map(parse).transpose()?;
        Ok(StoredOwner { bytes, record, now })
    }

    async fn write_owner(
        &self,
        stored: &StoredOwner,
        record: &OwnerRecord,
    ) -> Result<(), SessionError> {
        let Some(bytes) = &stored.bytes else {
            return with_timeout(self.owner.create(&self.client, record)).await;
        };
        let is_replaced = with_timeout(self.owner.replace(&self.client, bytes, record)).await?;
        if is_replaced { Ok(()) } else { Err(SessionError::OwnerChanged) }
    }

    /// Takes the lock, reads the next batch of `range`, and advances `range` past it. [`commit`](Self::commit) releases
    /// the lock.
    pub async fn begin(&self, range: &mut RowRange) -> Result<Vec<OutboxRow>, SessionError> {
        let (rows, newest) = match self.begin_with(&self.statements.select, range).await {
            Err(SessionError::Database(error)) if is_encoding_error(&error) => {
                with_timeout(self.client.batch_execute("ROLLBACK")).await?;
                let (ids, newest) = self.begin_with(&self.statements.select_ids, range).await?;
                (self.read_one_by_one(&ids).await?, newest)
            }
            result => {
                let (rows, newest) = result?;
                (rows.iter().map(parse_row).collect::<Result<Vec<_>, _>>()?, newest)
            }
        };
        range.advance(&rows, newest);
        Ok(rows)
    }

    /// Reads rows one by one, because the database can't convert the text of some of them.
    async fn read_one_by_one(
        &self,
        ids: &[tokio_postgres::Row],
    ) -> Result<Vec<OutboxRow>, SessionError> {
        let mut rows = Vec::with_capacity(ids.len());
        for id in ids {
            let id = parse_row_id(id)?;
            let single_row = RowRange { after: id.number - 1, last: id.number };
            with_timeout(self.client.batch_execute("SAVEPOINT row")).await?;
            let (select, params) = (&self.statements.select, single_row.params());
            match with_timeout(self.client.query_typed(select, &params)).await {
                Ok(result) => rows.extend(result.first().map(parse_row).transpose()?),
                Err(SessionError::Database(error)) if is_encoding_error(&error) => {
                    with_timeout(self.client.batch_execute("ROLLBACK TO row")).await?;
                    let payload = Err("the database can't convert the text of this row to UTF-8");
                    rows.push(OutboxRow { id, method: String::new(), payload });
                }
                Err(error) => return Err(error),
            }
        }
        self.ping().await?;
        Ok(rows)
    }

    /// Takes the lock and reads rows with the given statement. If the range is the whole table, also returns the
    /// highest id.
    async fn begin_with(
        &self,
        select: &str,
        range: &RowRange,
    ) -> Result<(Vec<tokio_postgres::Row>, Option<i64>), SessionError> {
        let sent_at = Instant::now();
        let Self { client, statements, .. } = self;
        // The three statements are pipelined.
        let ((), locked, rows) = with_timeout(try_join3(
            client.batch_execute(&statements.begin),
            client.query_typed_one(
                &statements.lock,
                &[
                    (&LOCK_NAMESPACE, Type::INT4),
                    (&self.table, Type::TEXT),
                    (&range.is_full(), Type::BOOL),
                ],
            ),
            client.query_typed(select, &range.params()),
        ))
        .await?;
        if !locked.try_get::<_, bool>(0)? {
            return Err(SessionError::Locked);
        }
        if locked.try_get::<_, bool>(1)? {
            return Err(SessionError::ReadOnly);
        }
        self.lease.renew(sent_at);
        // Large rows may take long to arrive.
        if sent_at.elapsed() > KEEP_ALIVE_INTERVAL {
            self.ping().await?;
        }
        Ok((rows, locked.try_get(2)?))
    }

    /// The lease under which this node may execute the rows.
    pub fn lease(&self) -> &ReaderLease {
        &self.lease
    }

    /// Keeps the lock alive while rows are executing. Returns if a ping fails.
    pub async fn keep_alive(&self) {
        sleep(KEEP_ALIVE_INTERVAL).await;
        while self.ping().await.is_ok() {
            sleep(KEEP_ALIVE_INTERVAL).await;
        }
    }

    async fn ping(&self) -> Result<(), SessionError> {
        let sent_at = Instant::now();
        with_timeout(self.client.check_connection()).await?;
        self.lease.renew(sent_at);
        Ok(())
    }

    /// Deletes the rows that are done, stores the reasons of the refused ones, and releases the lock. If the reasons
    /// can't be stored, returns that error in `Ok`.
    pub async fn commit(
        &self,
        outcome: &BatchOutcome,
    ) -> Result<Option<SessionError>, SessionError> {
        let store_error = self.mark_refused(&outcome.refused).await?;
        let (numbers, xmins): (Vec<_>, Vec<_>) =
            outcome.done.iter().map(|id| (id.number, &*id.xmin)).unzip();
        let delete = async {
            if numbers.is_empty() {
                return Ok(0);
            }
            let params: &[_] =
                &[(&numbers as _, Type::INT8_ARRAY), (&xmins as _, Type::TEXT_ARRAY)];
            self.client.execute_typed(&self.statements.delete, params).await
        };
        with_timeout(try_join(delete, self.client.batch_execute("COMMIT"))).await?;
        Ok(store_error)
    }

    /// Stores the reasons of refused rows. A reason that the database rejects doesn't prevent the others from being
    /// stored.
    async fn mark_refused(
        &self,
        refused: &[(RowId, String)],
    ) -> Result<Option<SessionError>, SessionError> {
        if refused.is_empty() || self.try_store_reasons(refused).await?.is_none() {
            return Ok(None);
        }
        let mut store_error = None;
        for (id, reason) in refused {
            let short =
                reason.chars().filter(char::is_ascii).take(SHORT_REASON_CHARS_MAX).collect();
            store_error = self.try_store_reasons(&[(id.clone(), short)]).await?.or(store_error);
        }
        Ok(store_error)
    }

    /// Stores the reasons. If the database rejects them, returns its error in `Ok`.
    async fn try_store_reasons(
        &self,
        refused: &[(RowId, String)],
    ) -> Result<Option<SessionError>, SessionError> {
        let numbers: Vec<_> = refused.iter().map(|(id, _)| id.number).collect();
        let xmins: Vec<_> = refused.iter().map(|(id, _)| &*id.xmin).collect();
        let reasons: Vec<_> =
            refused.iter().map(|(_, reason)| self.statements.to_storable(reason)).collect();
        with_timeout(self.client.batch_execute("SAVEPOINT refusals")).await?;
        let params: &[_] = &[
            (&numbers as _, Type::INT8_ARRAY),
            (&xmins as _, Type::TEXT_ARRAY),
            (&reasons as _, Type::TEXT_ARRAY),
        ];
        match with_timeout(self.client.execute_typed(&self.statements.mark_refused, params)).await {
            Ok(_) => Ok(None),
            Err(SessionError::Database(error)) if error.as_db_error().is_some() => {
                with_timeout(self.client.batch_execute("ROLLBACK TO refusals")).await?;
                Ok(Some(error.into()))
            }
            Err(error) => Err(error),
        }
    }

    /// Waits for a notification of new rows.
    pub async fn notified(&self) -> Result<(), SessionError> {
        self.new_rows.notified().await;
        if self.client.is_closed() { Err(SessionError::Closed) } else { Ok(()) }
    }
}

fn parse_row_id(row: &tokio_postgres::Row) -> Result<RowId, tokio_postgres::Error> {
    Ok(RowId { number: row.try_get(0)?, xmin: row.try_get(1)? })
}

fn parse_row(row: &tokio_postgres::Row) -> Result<OutboxRow, tokio_postgres::Error> {
    let payload = match row.try_get(4)? {
        Some(text) => Ok(text),
        None if row.try_get(3)? => Err("`payload` is missing"),
        None => Err("`payload` is longer than 1 MiB"),
    };
    Ok(OutboxRow { id: parse_row_id(row)?, method: row.try_get(2)?, payload })
}

/// Whether the database failed to convert a text to UTF-8.
fn is_encoding_error(error: &tokio_postgres::Error) -> bool {
    let codes = [SqlState::UNTRANSLATABLE_CHARACTER, SqlState::CHARACTER_NOT_IN_REPERTOIRE];
    error.code().is_some_and(|code| codes.contains(code))
}

async fn with_timeout<T>(
    query: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, SessionError> {
    Ok(timeout(QUERY_TIMEOUT, query).await.map_err(|_| SessionError::Timeout)??)
}
