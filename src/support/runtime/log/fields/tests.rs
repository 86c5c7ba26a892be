//! Tests of untrusted input in the log.
use crate::log::LogFormat;
use crate::log::tests::capture;

#[test]
fn untrusted_input_cannot_forge_a_log_line() {
    let lines = capture("info", LogFormat::Text, |_| {
        let input = "a\n ERROR forged\r\x1b[2J\u{9b}2J\u{202e} \"ü\" \\";
        let error = std::io::Error::other(input);
        tracing::warn!(worker = %input, said = input, error = &error as &dyn std::error::Error, "{input}");
    });
    let escaped = r#"a\u000a ERROR forged\u000d\u001b[2J\u009b2J\u202e "ü" \"#;
    let quoted = r#""a\n ERROR forged\r\u{1b}[2J\u{9b}2J\u{202e} \"ü\" \\""#;
    let fields = format!("{escaped} worker={escaped} said={quoted} error={escaped}");
    assert!(lines[0].ends_with(&fields), "{lines:?}");
    assert_eq!(lines.len(), 1);
}

#[test]
fn a_json_line_is_valid_json_without_control_characters() {
    let input = "a\nb\u{9b}2J\u{7f}\u{202e} \"ü\" \\";
    let log =
        capture("info", LogFormat::Json, |_| tracing::warn!(said = input, "heard")).join("\n");
    let line: serde_json::Value = serde_json::from_str(&log).expect("JSON");
    assert_eq!(line["said"], input);
    assert!(!log.trim_end().contains(|c: char| c.is_control() || c == '\u{202e}'));
}
