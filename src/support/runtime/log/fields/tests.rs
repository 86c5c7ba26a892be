//! Tests of untrusted input in the log.
use std::fs::{File, read_to_string};

use super::*;
use crate::sanitize::SanitizingWriter;

#[test]
fn untrusted_input_cannot_forge_a_log_line() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = dir.path().join("log");
    let writer = File::create(&log).expect("a writable directory");
    let subscriber = tracing_subscriber::fmt().fmt_fields(LogFields).with_ansi(false);
    let subscriber = subscriber.with_writer(writer).without_time().finish();
    tracing::subscriber::with_default(subscriber, || {
        let input = "a\n ERROR forged\r\x1b[2J\u{9b}2J\u{202e} \"ü\" \\";
        let error = std::io::Error::other(input);
        tracing::warn!(worker = %input, said = input, error = &error as &dyn std::error::Error, "{input}");
    });
    let escaped = r#"a\u000a ERROR forged\u000d\u001b[2J\u009b2J\u202e "ü" \"#;
    let line = read_to_string(&log).expect("a log");
    let quoted = r#""a\n ERROR forged\r\u{1b}[2J\u{9b}2J\u{202e} \"ü\" \\""#;
    let fields = format!("{escaped} worker={escaped} said={quoted} error={escaped}\n");
    assert!(line.ends_with(&fields), "{line}");
    assert_eq!(line.lines().count(), 1);
}

#[test]
fn a_json_line_is_valid_json_without_control_characters() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("log");
    let file = File::create(&path).expect("a writable directory");
    let writer = move || SanitizingWriter::new(file.try_clone().expect("an open file"));
    let subscriber = tracing_subscriber::fmt().json().flatten_event(true).with_writer(writer);
    let input = "a\nb\u{9b}2J\u{7f}\u{202e} \"ü\" \\";
    tracing::subscriber::with_default(subscriber.finish(), || {
        tracing::warn!(said = input, "heard")
    });
    let log = read_to_string(&path).expect("a log");
    let line: serde_json::Value = serde_json::from_str(&log).expect("JSON");
    assert_eq!(line["said"], input);
    assert!(!log.trim_end().contains(|c: char| c.is_control() || c == '\u{202e}'));
}
