//! Tests of row order, lease expiry and settings.
use std::sync::Mutex;

use async_trait::async_trait;
use tokio::time::Instant;

use super::batch::{CommandFailure, RowId};
use super::lease::{LEASE_DURATION, ReaderLease};
use super::*;

/// A node that records the rows that it executes. The payload determines each row's result.
#[derive(Default)]
struct FakeNode(Mutex<Vec<i64>>);

#[async_trait]
impl OutboxNode for FakeNode {
    async fn is_reader(&self) -> bool {
        true
    }

    async fn cluster(&self) -> std::io::Result<Option<ClusterIdentity>> {
        Ok(None)
    }

    async fn call(&self, id: &RowId, _: &str, payload: &str) -> Result<(), CommandFailure> {
        tokio::task::yield_now().await;
        if payload.contains("late") {
            return Err(CommandFailure::Retryable("busy".to_owned()));
        }
        if payload.contains("wrong") {
            return Err(CommandFailure::Refused("wrong".to_owned()));
        }
        self.0.lock().expect("no thread panicked").push(id.number);
        Ok(())
    }
}

fn rows(payloads: &[&str]) -> Vec<OutboxRow> {
    let row = |(id, payload): (i64, &&str)| OutboxRow {
        id: RowId { number: id, xmin: "700".to_owned() },
        method: match payload {
            it if it.contains("channels") => "broadcast",
            it if it.contains("users") => "send",
            _ => "publish",
        }
        .to_owned(),
        payload: Ok((*payload).to_owned()),
    };
    (1..).zip(payloads).map(row).collect()
}

/// Executes the rows. Returns the outcome, and the ids that the node recorded.
async fn run_all(rows: &[OutboxRow]) -> (BatchOutcome, Vec<i64>) {
    let (node, lease) = (FakeNode::default(), ReaderLease::expired());
    lease.renew(Instant::now());
    let mut outcome = run_batch(rows, &node, &lease).await;
    outcome.done.sort_unstable_by_key(|id| id.number);
    (outcome, node.0.into_inner().expect("no thread panicked"))
}

fn numbers(ids: &[RowId]) -> Vec<i64> {
    ids.iter().map(|id| id.number).collect()
}

#[tokio::test(start_paused = true)]
async fn a_row_that_must_be_retried_blocks_only_its_channel() {
    let rows = rows(&[
        r#"{"channel":"a"}"#,
        r#"{"channel":"b","data":"late"}"#,
        r#"{"channel":"b"}"#,
        r#"{"channel":"a"}"#,
    ]);
    let (outcome, executed) = run_all(&rows).await;
    assert_eq!((numbers(&outcome.done), executed), (vec![1, 4], vec![1, 4]));
    assert_eq!(outcome.retry_reason.as_deref(), Some("busy"));
}

#[tokio::test(start_paused = true)]
async fn a_refused_row_blocks_nothing() {
    let mut rows = rows(&[r#"{"channel":"a","data":"wrong"}"#, r#"{"channel":"a"}"#, "{}"]);
    rows[2].payload = Err("`payload` is longer than 1 MiB");
    let (outcome, executed) = run_all(&rows).await;
    assert_eq!(executed, vec![2]);
    let refused: Vec<_> =
        outcome.refused.iter().map(|(id, reason)| (id.number, &**reason)).collect();
    assert_eq!(refused, [(1, "wrong"), (3, "`payload` is longer than 1 MiB")]);
    assert_eq!(outcome.retry_reason, None);
}

#[tokio::test(start_paused = true)]
async fn a_command_without_a_channel_is_a_barrier() {
    let barrier = r#"{"user":"ann"}"#;
    let rows = rows(&[r#"{"channel":"b"}"#, r#"{"channel":"a"}"#, barrier, r#"{"channel":"a"}"#]);
    let (_, executed) = run_all(&rows).await;
    assert_eq!(executed[2..], [3, 4]);
    let blocked = [r#"{"channel":"b","data":"late"}"#, barrier, r#"{"channel":"a"}"#];
    let (_, executed) = run_all(&super::tests::rows(&blocked)).await;
    assert_eq!(executed, Vec::<i64>::new());
}

#[tokio::test(start_paused = true)]
async fn a_row_waits_only_for_those_that_share_a_channel_or_an_inbox() {
    let rows = rows(&[
        r#"{"users":["ann"],"data":"late"}"#,
        r#"{"users":["bo"]}"#,
        r##"{"channels":["#ann","a"]}"##,
        r#"{"channel":"a"}"#,
        r#"{"channels":["b","c"]}"#,
        r##"{"channel":"#bo"}"##,
        r#"{"channel":"c"}"#,
    ]);
    let (outcome, executed) = run_all(&rows).await;
    assert_eq!(numbers(&outcome.done), [2, 5, 6, 7]);
    assert!(matches!(executed[..], [2 | 5, 2 | 5, 6 | 7, 6 | 7]), "{executed:?}");
}

#[tokio::test(start_paused = true)]
async fn no_row_starts_after_the_lease_has_expired() {
    let lease = ReaderLease::expired();
    let rows = rows(&[r#"{"channel":"a"}"#]);
    for (idle_for, executed) in [(LEASE_DURATION - POLL_INTERVAL, 1), (LEASE_DURATION, 0)] {
        lease.renew(Instant::now());
        tokio::time::advance(idle_for).await;
        let outcome = run_batch(&rows, &FakeNode::default(), &lease).await;
        assert_eq!(outcome.done.len(), executed, "{idle_for:?}");
        assert_eq!(outcome.retry_reason.is_some(), executed == 0);
    }
}

#[test]
fn a_large_table_is_paged_up_to_the_row_that_was_newest_at_the_start() {
    let full_batch = |first: i64| {
        let mut rows = rows(&["{}"; ROWS_MAX]);
        for row in &mut rows {
            row.id.number += first;
        }
        rows
    };
    let mut range = RowRange::FULL;
    range.advance(&full_batch(0), Some(250));
    assert_eq!(range, RowRange { after: 100, last: 250 });
    range.advance(&full_batch(100), None);
    assert_eq!(range, RowRange { after: 200, last: 250 });
    range.advance(&full_batch(150), None);
    assert!(range.is_full(), "the newest row was read");
    for (rows, newest) in
        [(&full_batch(0)[1..], Some(250)), (&full_batch(0), Some(100)), (&full_batch(0), None)]
    {
        range.advance(rows, newest);
        assert!(range.is_full());
    }
}

#[test]
fn settings_report_what_is_invalid_and_hide_the_password() {
    let url = "postgres://orbweb:hunter22@db.example/shop";
    let new = |url: &str, table: &str| OutboxSettings::new(url, table, None);
    let valid = new(url, "shop.messages").expect("a valid URL and table");
    assert_eq!(valid.table(), "shop.messages");
    assert!(!format!("{valid:?}").contains("hunter22"));
    for table in ["", "a.b.c", "1st", "x; DROP TABLE y", "a.", "naïve"] {
        assert!(matches!(new(url, table), Err(SettingsError::Table(_))), "{table}");
    }
    for mode in
        ["verify-full", "verify-ca&application_name=shop", "require&target_session_attrs=any"]
    {
        new(&format!("{url}?sslmode={mode}"), "outbox").expect(mode);
    }
    let file = new("host=db user=orbweb sslmode=verify-full sslrootcert=/nowhere.pem", "outbox");
    assert!(file.expect_err("no such file").to_string().contains("/nowhere.pem"));
    for url in ["mysql://db/shop", "postgres://db/shop?sslmode=often", "dbname=shop"] {
        let error = new(url, "outbox").expect_err("not a database").to_string();
        assert!(error.starts_with("`outbox.database`: "), "{error}");
    }
}

#[test]
fn a_quoted_parameter_may_contain_separators() {
    for database in [
        "host=db sslrootcert='/no such/a&b.pem' user=orbweb",
        "host=db sslrootcert='/no such/a&b.pem'",
    ] {
        let error = OutboxSettings::new(database, "outbox", None).expect_err("no such file");
        assert!(error.to_string().starts_with("`outbox.ca`: /no such/a&b.pem: "), "{error}");
    }
}

#[test]
fn prisma_urls_work_or_the_error_says_what_to_write() {
    let url = "postgresql://orbweb:hunter22@localhost/shop";
    let pool =
        "pgbouncer=true&schema=my%20shop&connection_limit=1&pool_timeout=0&connect_timeout=9";
    for (table, schema) in [("outbox", Some("my shop")), ("other.outbox", None)] {
        let settings = OutboxSettings::new(&format!("{url}?{pool}"), table, None).expect("valid");
        assert_eq!((settings.schema(), settings.database().get_dbname()), (schema, Some("shop")));
    }
    for (database, expected) in [
        (format!("{url}?sslcert=ca.pem"), "write `sslrootcert`"),
        (format!("{url}?sslidentity=me.p12&sslpassword=hunter22"), "no client certificate"),
        (format!("{url}?supa=base"), "`supa`: remove it"),
        ("prisma+postgres://db.example/?api_key=hunter22".to_owned(), "direct URL"),
    ] {
        let error = OutboxSettings::new(&database, "outbox", None).expect_err(expected).to_string();
        assert!(error.contains(expected) && !error.contains("hunter22"), "{error}");
    }
}
