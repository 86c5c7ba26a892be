//! The order of rows, the end of a lease, and settings.
use std::sync::Mutex;

use tokio::time::Instant;

use super::lease::{ReaderLease, SILENCE_MAX};
use super::*;

/// A site that notes what it runs. Payloads say what becomes of them.
#[derive(Default)]
struct Noted(Mutex<Vec<i64>>);

#[async_trait]
impl Site for Noted {
    async fn is_reader(&self) -> bool {
        true
    }

    async fn call(&self, id: &RowId, _: &str, payload: &str) -> Result<(), CommandFailure> {
        tokio::task::yield_now().await;
        if payload.contains("late") {
            return Err(CommandFailure::Later("busy".to_owned()));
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
        id: RowId { number: id, writer: "700".to_owned() },
        method: "publish".to_owned(),
        payload: Ok((*payload).to_owned()),
    };
    (1..).zip(payloads).map(row).collect()
}

/// The rows that ran, as the outcome has them and as the site has them.
async fn run_all(rows: &[OutboxRow]) -> (BatchOutcome, Vec<i64>) {
    let (site, lease) = (Noted::default(), ReaderLease::over());
    lease.renew(Instant::now());
    let mut done = run_batch(rows, &site, &lease).await;
    done.done.sort_unstable_by_key(|id| id.number);
    (done, site.0.into_inner().expect("no thread panicked"))
}

fn numbers(ids: &[RowId]) -> Vec<i64> {
    ids.iter().map(|id| id.number).collect()
}

#[tokio::test(start_paused = true)]
async fn a_row_that_must_wait_holds_up_its_channel_alone() {
    let rows = rows(&[
        r#"{"channel":"a"}"#,
        r#"{"channel":"b","data":"late"}"#,
        r#"{"channel":"b"}"#,
        r#"{"channel":"a"}"#,
    ]);
    let (done, ran) = run_all(&rows).await;
    assert_eq!((numbers(&done.done), ran), (vec![1, 4], vec![1, 4]));
    assert_eq!(done.waits.as_deref(), Some("busy"));
}

#[tokio::test(start_paused = true)]
async fn a_refused_row_holds_up_nothing() {
    let mut rows = rows(&[r#"{"channel":"a","data":"wrong"}"#, r#"{"channel":"a"}"#, "{}"]);
    rows[2].payload = Err("`payload` is longer than 1 MiB");
    let (done, ran) = run_all(&rows).await;
    assert_eq!(ran, vec![2]);
    let refused: Vec<_> = done.refused.iter().map(|(id, why)| (id.number, &**why)).collect();
    assert_eq!(refused, [(1, "wrong"), (3, "`payload` is longer than 1 MiB")]);
    assert_eq!(done.waits, None);
}

#[tokio::test(start_paused = true)]
async fn a_command_without_a_channel_runs_between_those_before_and_behind_it() {
    let all = r#"{"channels":["a","b"]}"#;
    let rows = rows(&[r#"{"channel":"b"}"#, r#"{"channel":"a"}"#, all, r#"{"channel":"a"}"#]);
    let (_, ran) = run_all(&rows).await;
    assert_eq!(ran[2..], [3, 4]);
    let held_up = [r#"{"channel":"b","data":"late"}"#, all, r#"{"channel":"a"}"#];
    let (_, ran) = run_all(&super::tests::rows(&held_up)).await;
    assert_eq!(ran, Vec::<i64>::new());
}

#[tokio::test(start_paused = true)]
async fn no_row_begins_once_another_node_may_have_the_lock() {
    let lease = ReaderLease::over();
    let rows = rows(&[r#"{"channel":"a"}"#]);
    for (silent_for, ran) in [(SILENCE_MAX - PAUSE, 1), (SILENCE_MAX, 0)] {
        lease.renew(Instant::now());
        tokio::time::advance(silent_for).await;
        let done = run_batch(&rows, &Noted::default(), &lease).await;
        assert_eq!(done.done.len(), ran, "{silent_for:?}");
        assert_eq!(done.waits.is_some(), ran == 0);
    }
}

#[test]
fn a_long_table_is_read_up_to_the_row_that_was_the_newest() {
    let full = |first: i64| {
        let mut rows = rows(&["{}"; ROWS_MAX]);
        rows.iter_mut().for_each(|row| row.id.number += first);
        rows
    };
    let mut span = RowRange::WHOLE;
    span.advance(&full(0), Some(250));
    assert_eq!(span, RowRange { after: 100, last: 250 });
    span.advance(&full(100), None);
    assert_eq!(span, RowRange { after: 200, last: 250 });
    span.advance(&full(150), None);
    assert!(span.is_whole(), "the newest one was read");
    for (rows, newest) in [(&full(0)[1..], Some(250)), (&full(0), Some(100)), (&full(0), None)] {
        span.advance(rows, newest);
        assert!(span.is_whole());
    }
}

#[test]
fn settings_name_what_is_wrong_and_hide_the_password() {
    let url = "postgres://orbweb:hunter22@db.example/shop";
    let new = |url: &str, table: &str| OutboxSettings::new(url, table, None);
    let fine = new(url, "shop.messages").expect("both are right");
    assert_eq!(fine.table(), "shop.messages");
    assert!(!format!("{fine:?}").contains("hunter22"));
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
