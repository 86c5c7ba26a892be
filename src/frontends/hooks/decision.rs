//! Parses a backend's response in the format of Centrifugo's HTTP proxies: a result, an error or a disconnect.
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::lenient_json::{normalize, normalize_result};
use orbweb_client::traces::TraceContext;

/// The close codes that a backend may use. SDKs give other codes their own meanings.
const CLOSE_CODES: std::ops::RangeInclusive<u32> = 3000..=4999;
/// Maximum length of a close reason in bytes: the most that fits in a WebSocket close frame.
const REASON_BYTES_MAX: usize = 123;

/// The decision of a backend.
#[derive(Debug)]
pub enum Decision {
    /// The action is allowed. The JSON has the details; `None` means as requested. The action's effects belong to the
    /// trace, if the backend returned one.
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

/// An error that a backend returns for a client.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct BackendError {
    /// The error code.
    pub code: u32,
    /// The error message.
    pub message: String,
    /// Whether SDKs retry automatically.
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
    /// Parses a response body. The error says what is wrong with it.
    pub(super) fn parse(body: &[u8]) -> Result<Self, String> {
        // Serde would also deserialize an array into a struct.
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
                Err("`error.code` must be a positive number, preferably from 400 to 1999"
                    .to_owned())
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

    /// Attaches the trace context from the response's headers.
    pub(super) fn with_trace(self, trace: Option<TraceContext>) -> Self {
        match self {
            Self::Allowed(result, _) => Self::Allowed(result, trace),
            other => other,
        }
    }
}

/// Parses one top-level field of the response.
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
