//! Tests of the lines that the subscriber writes.
use std::fs::read_to_string;

use tracing::{Instrument as _, info};

use super::*;

/// Returns the lines that `work` logs.
pub(super) fn capture(level: &str, format: LogFormat, work: impl FnOnce(SetLevel)) -> Vec<String> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let filter = parse_filter(level).expect("a filter");
    let writer = file.reopen().expect("an open file");
    let (subscriber, set_level) = subscriber(filter, format, false, writer);
    tracing::subscriber::with_default(subscriber, || work(set_level));
    read_to_string(file.path()).expect("a log").lines().map(str::to_owned).collect()
}

/// Asserts that `work` logs one line in each format, and that the line has the field once.
fn assert_field(key: &str, value: &str, work: impl Fn()) {
    let text = capture("info", LogFormat::Text, |_| work());
    assert_eq!(text.len(), 1, "{text:?}");
    assert_eq!(text[0].matches(&format!("{key}=")).count(), 1, "{text:?}");
    assert!(text[0].ends_with(&format!(" {key}={value}")), "{text:?}");

    let json = capture("info", LogFormat::Json, |_| work()).concat();
    assert_eq!(json.matches(&format!("\"{key}\":")).count(), 1, "{json}");
    assert_eq!(serde_json::from_str::<serde_json::Value>(&json).expect("JSON")[key], value);
}

#[test]
fn an_event_in_a_link_span_has_the_peer() {
    assert_field("peer", "b", || {
        let task = async { info!(dialled = true, "link.up") }.instrument(span::link("b"));
        futures_util::FutureExt::now_or_never(task).expect("a ready task");
    });
}

#[test]
fn an_event_in_a_connection_span_has_the_client_or_its_address() {
    assert_field("client", "c1", || span::client("c1").in_scope(|| info!("event")));
    assert_field("from", "10.0.0.7:1", || info!(parent: &span::connection("10.0.0.7:1"), "event"));
}

#[test]
fn the_innermost_value_of_a_key_wins() {
    assert_field("peer", "own", || span::link("outer").in_scope(|| info!(peer = %"own", "event")));
    assert_field("peer", "inner", || {
        let _outer = span::link("outer").entered();
        span::link("inner").in_scope(|| info!("event"));
    });
}

#[test]
fn the_level_filters_events_but_not_their_span_fields() {
    let lines = capture("off,orbweb::peers=info", LogFormat::Text, |set_level| {
        let log = |peer: &str| {
            let _span = span::link(peer).entered();
            info!(target: "orbweb::peers", n = 1, "first");
            tracing::debug!(target: "other", "second");
        };
        log("a");
        set_level("other=debug").expect("a filter");
        log("b");
    });
    let lines: Vec<_> = lines.iter().map(|line| line.split_once("Z ").expect("a time").1).collect();
    assert_eq!(lines, [" INFO orbweb::peers: first n=1 peer=a", "DEBUG other: second peer=b"]);
}

#[test]
fn a_span_field_cannot_forge_a_log_line() {
    let input = "a\n\"}\u{9b}";
    let work = |_: SetLevel| info!(parent: &span::link(input), "event");
    let text = capture("info", LogFormat::Text, work).concat();
    assert!(text.ends_with(r#"event peer=a\u000a"}\u009b"#), "{text}");
    let json = capture("info", LogFormat::Json, work).concat();
    assert!(json.ends_with(r#","peer":"a\n\"}\u009b"}"#), "{json}");
}
