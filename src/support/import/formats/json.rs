//! Parses JSON, with helpful errors for common mistakes in hand-written files.
use serde_json::Value;

use orbweb_runtime::files::text::describe_position;

/// The first characters of each mistake, and the hint for it.
const COMMON_MISTAKES: [(&str, &str); 9] = [
    ("```", "remove the lines that begin with ```"),
    ("//", "JSON has no comments: remove it"),
    ("/*", "JSON has no comments: remove it"),
    ("#", "JSON has no comments: remove it"),
    ("${", "a placeholder was never replaced by its value: insert the value, in quotes"),
    ("{{", "a placeholder was never replaced by its value: insert the value, in quotes"),
    ("'", "strings need double quotes: \"…\""),
    ("“", "strings need double quotes: \"…\""),
    (",", "there is an extra comma"),
];

/// Parses JSON. The error says what is wrong and where, but contains no value, which might be a secret.
pub(crate) fn parse(text: &str) -> Result<Value, String> {
    if text.trim().is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_str(text).map_err(|error| {
        let before = text.split_inclusive('\n').take(error.line().saturating_sub(1));
        let offset = before.map(str::len).sum::<usize>() + error.column().saturating_sub(1);
        format!(
            "it isn't JSON: {}: {}",
            describe_position(text, offset),
            explain_error(text, offset, &error.to_string())
        )
    })
}

/// Explains the error at this offset. `message` is the parser's message, which ends with the location.
fn explain_error(text: &str, offset: usize, message: &str) -> String {
    let message = message.split(" at line ").next().unwrap_or_default();
    if message == "trailing comma" {
        return "remove the trailing comma".to_owned();
    }
    // The parser may already have consumed the first character of the mistake.
    let starts_with = |prefix: &str| {
        [offset, offset.saturating_sub(1)]
            .iter()
            .any(|offset| text.get(*offset..).is_some_and(|it| it.starts_with(prefix)))
    };
    let cause = COMMON_MISTAKES.iter().find(|(prefix, _)| starts_with(prefix));
    cause.map_or(message, |(_, hint)| hint).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syntax_errors_are_reported_with_their_cause() {
        for (text, expected) in [
            ("{\n  // keys\n  \"port\": 1}", "line 2, column 3: JSON has no comments"),
            ("{\"port\": 1 /* usual */}", "column 12: JSON has no comments"),
            ("{\"port\": 1, # usual\n}", "JSON has no comments"),
            ("{\"port\": 1,\n}", "line 2, column 1: remove the trailing comma"),
            ("{\"list\": [1, 2,]}", "remove the trailing comma"),
            ("{\"port\": ${PORT}}", "column 10: a placeholder was never replaced"),
            ("{\"port\": {{ port }}}", "a placeholder was never replaced"),
            ("{'port': 1}", "double quotes"),
            ("```json\n{}\n```", "remove the lines"),
            ("{\"port\": 1,, \"name\": 2}", "an extra comma"),
            ("{\"a\": 1 \"b\": 2}", "column 9: expected `,` or `}`"),
            ("{\"port\": 1", "EOF"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(
                error.starts_with("it isn't JSON: line") && error.contains(expected),
                "{error}"
            );
        }
        assert_eq!(parse(" \n"), Ok(Value::Null));
    }
}
