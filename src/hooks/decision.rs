//! The answer of a backend, in the shape that Centrifugo's HTTP proxies expect: a result, an error or a disconnect.
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::lenient_json::{normalize, normalize_result};
use crate::traces::TraceContext;

/// The codes with which a backend may close a connection. SDKs give other ones meanings of their own.
const CLOSE_CODES: std::ops::RangeInclusive<u32> = 3000..=4999;
/// Longest reason for closing in bytes: a close frame of WebSocket has room for no more.
const REASON_BYTES_MAX: usize = 123;

/// The decision of a backend.
#[derive(Debug)]
pub enum Decision {
    /// The client may do it. The JSON says how; `None` = as it wanted. What comes of it belongs to the trace, if the
    /// backend has named one.
    Allowed(Option<Box<RawValue>>, Option<TraceContext>),
    /// The client gets this error.
    Refused(BackendError),
    /// The connection is closed.
    Disconnect {
        /// The close code.
        code: u16,
        /// The close reason.
        reason: String,
    },
}

/// An error that a backend has chosen.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct BackendError {
    /// Its number.
    pub code: u32,
    /// Its text.
    pub message: String,
    /// Whether SDKs try again by themselves.
    pub temporary: bool,
}

#[derive(Deserialize)]
struct ResponseBody<'a> {
    #[serde(borrow, default)]
    result: Option<&'a RawValue>,
    #[serde(borrow, default)]
    error: Option<&'a RawValue>,
    #[serde(borrow, default)]
    disconnect: Option<&'a RawValue>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct DisconnectBody {
    code: u32,
    reason: String,
}

impl Decision {
    /// Reads the body of an answer; an error says what is wrong with it.
    pub(super) fn parse(body: &[u8]) -> Result<Self, String> {
        // A list of values would be read as fields, too.
        if body.trim_ascii_start().first() != Some(&b'{') {
            return Err("it isn't a JSON object".to_owned());
        }
        let body = std::str::from_utf8(body).map_err(|error| error.to_string())?;
        let body = normalize(body).map_err(|error| error.to_string())?;
        let body: ResponseBody<'_> =
            serde_json::from_str(&body).map_err(|error| error.to_string())?;
        if let Some(DisconnectBody { code, reason }) = parse_field("disconnect", body.disconnect)? {
            let code = u16::try_from(code).ok().filter(|_| CLOSE_CODES.contains(&code));
            let code = code.ok_or("`disconnect.code` must be a number from 3000 to 4999")?;
            return Ok(Self::Disconnect { code, reason: truncate_reason(reason) });
        }
        match parse_field("error", body.error)? {
            Some(BackendError { code: 0, .. }) => {
                Err("`error.code` must be a number from 1, best from 400 to 1999".to_owned())
            }
            Some(error) => Ok(Self::Refused(error)),
            None => {
                let result = body
                    .result
                    .map(|result| RawValue::from_string(normalize_result(result.get())?));
                let result = result.transpose().map_err(|error| format!("`result`: {error}"))?;
                Ok(Self::Allowed(result, None))
            }
        }
    }

    /// This verdict, with the trace that came beside it.
    pub(super) fn with_trace(self, trace: Option<TraceContext>) -> Self {
        match self {
            Self::Allowed(result, _) => Self::Allowed(result, trace),
            other => other,
        }
    }
}

/// Reads a part of the answer.
fn parse_field<T: DeserializeOwned>(
    name: &str,
    value: Option<&RawValue>,
) -> Result<Option<T>, String> {
    let Some(value) = value else { return Ok(None) };
    let parsed = normalize(value.get()).and_then(|value| serde_json::from_str(&value));
    parsed.map(Some).map_err(|error| format!("`{name}`: {error}"))
}

fn truncate_reason(mut reason: String) -> String {
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    reason
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(body: &str) -> Result<Decision, String> {
        Decision::parse(body.as_bytes())
    }

    #[test]
    fn disconnect_takes_precedence_over_error_and_error_over_result() {
        let all = r#"{"result": {}, "error": {"code": 403}, "disconnect": {"code": 4501, "reason": "no"}}"#;
        assert!(
            matches!(parse(all), Ok(Decision::Disconnect { code: 4501, reason }) if reason == "no")
        );
        let error =
            r#"{"result": {}, "error": {"code": 403, "message": "no"}, "disconnect": null}"#;
        let expected = BackendError { code: 403, message: "no".to_owned(), temporary: false };
        assert!(matches!(parse(error), Ok(Decision::Refused(error)) if error == expected));
        let result = r#"{"result": {"user": "56"}}"#;
        assert!(
            matches!(parse(result), Ok(Decision::Allowed(Some(it), None)) if it.get().contains("56"))
        );
        assert!(matches!(parse("{}"), Ok(Decision::Allowed(None, None))));
    }

    #[test]
    fn field_names_are_case_insensitive_and_null_means_absent() {
        let refused =
            r#"{"Result": null, "Error": {"Code": 403, "message": "no", "temporary": null}}"#;
        let expected = BackendError { code: 403, message: "no".to_owned(), temporary: false };
        assert!(matches!(parse(refused), Ok(Decision::Refused(error)) if error == expected));
        let closed = r#"{"disconnect": {"Code": 4501, "Reason": null}}"#;
        assert!(matches!(parse(closed), Ok(Decision::Disconnect { code: 4501, .. })));
        let allowed = parse(r#"{"Result": {"User": "42", "Data": {"A": 1}}}"#);
        let expected = r#"{"data":{"A": 1},"user":"42"}"#;
        assert!(matches!(allowed, Ok(Decision::Allowed(Some(it), _)) if it.get() == expected));
    }

    #[test]
    fn invalid_codes_and_bodies_are_errors() {
        for body in [
            r#"{"disconnect": {"code": 1000}}"#,
            r#"{"disconnect": {"code": 70000}}"#,
            r#"{"error": {"message": "no"}}"#,
            r#"{"error": "no"}"#,
            "[]",
            "<html>",
        ] {
            assert!(parse(body).is_err(), "{body}");
        }
    }

    #[test]
    fn long_reasons_are_truncated() {
        let body = format!(r#"{{"disconnect": {{"code": 4000, "reason": "{}"}}}}"#, "é".repeat(90));
        let decision = parse(&body);
        assert!(
            matches!(decision, Ok(Decision::Disconnect { reason, .. }) if reason == "é".repeat(61))
        );
    }
}
