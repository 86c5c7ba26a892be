//! Reads JSON, and says what people type in it that JSON doesn't have.
use serde_json::Value;

use orbweb_reading::text::describe_position;

/// The first letters of each mistake, and the advice on it.
const COMMON_MISTAKES: [(&str, &str); 9] = [
    ("```", "remove the lines that begin with ```"),
    ("//", "JSON has no comments: remove it"),
    ("/*", "JSON has no comments: remove it"),
    ("#", "JSON has no comments: remove it"),
    ("${", "a placeholder was never replaced by its value: put that there, in quotes"),
    ("{{", "a placeholder was never replaced by its value: put that there, in quotes"),
    ("'", "texts have double quotes: \"…\""),
    ("“", "texts have double quotes: \"…\""),
    (",", "there is a comma too many"),
];

/// Reads a text; an error says what is wrong, and where. It shows no value: that may be a secret.
pub(super) fn parse(text: &str) -> Result<Value, String> {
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

/// The cause of a mistake at this place. `found` is what the parser says, with the place behind it.
fn explain_error(text: &str, offset: usize, message: &str) -> String {
    let message = message.split(" at line ").next().unwrap_or_default();
    if message == "trailing comma" {
        return "a comma before the closing bracket is one too many".to_owned();
    }
    // The parser may have read the first letter of the cause already.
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
            ("{\"port\": 1,\n}", "line 2, column 1: a comma before the closing bracket"),
            ("{\"list\": [1, 2,]}", "a comma before the closing bracket"),
            ("{\"port\": ${PORT}}", "column 10: a placeholder was never replaced"),
            ("{\"port\": {{ port }}}", "a placeholder was never replaced"),
            ("{'port': 1}", "double quotes"),
            ("```json\n{}\n```", "remove the lines"),
            ("{\"port\": 1,, \"name\": 2}", "a comma too many"),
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
