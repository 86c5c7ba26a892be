//! The errors of the server API.
use axum::Json;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use thiserror::Error;

use orbweb_protocol::codes::ErrorCode;
use orbweb_runtime::request_body::BodyError;

/// Why a call failed. Unless the variant says otherwise, nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ApiError {
    /// The API key is missing or invalid.
    #[error("unauthorized: {0}")]
    Unauthorized(&'static str),
    /// The key lacks a right that the method requires. The message names the right.
    #[error("permission denied: {0}")]
    PermissionDenied(String),
    /// The body isn't JSON.
    #[error("bad request: {0}")]
    Malformed(String),
    /// The body couldn't be read completely.
    #[error("{words}: {why}", words = body_error_code(*.0).message(), why = .0)]
    BodyRead(BodyError),
    /// The body is JSON, but its parameters are invalid for the method.
    #[error("bad request: {0}")]
    BadRequest(String),
    /// The request has too many commands.
    #[error("limit exceeded: the request has more than {0} commands")]
    TooManyCommands(usize),
    /// The call exceeds a limit, which the message names.
    #[error("limit exceeded: {0}")]
    LimitExceeded(String),
    /// The channel's namespace isn't configured.
    #[error("unknown channel: the namespace of `{0}` is not configured")]
    UnknownChannel(String),
    /// The channel or this server version doesn't support the call.
    #[error("not available: {0}")]
    NotAvailable(String),
    /// No such method.
    #[error("method not found: {0}")]
    MethodNotFound(String),
    /// The position doesn't come from this cluster.
    #[error("unrecoverable position: `since.epoch` is not an epoch of this cluster")]
    UnknownPosition,
    /// The channel's owner refused the request with this code.
    #[error("{}", .0.message())]
    Refused(ErrorCode),
    /// The operator's backend returned an error of its own.
    #[error("{message}")]
    Backend {
        /// The backend's error code.
        code: u32,
        /// The backend's error message.
        message: String,
    },
    /// The node has no capacity for the request at the moment.
    #[error("too many requests: the node is busy, try again")]
    Busy,
    /// This node can't reach the replicas of the values. The message gives the reason.
    #[error("{words}: {0}", words = ErrorCode::NoReplica.message())]
    Unreachable(String),
    /// The reply timed out. The operation may or may not have been applied.
    #[error("internal server error: timed out, so the outcome is unknown")]
    Timeout,
}

/// An error in the format of Centrifugo's `cent` library.
#[derive(Serialize)]
pub(super) struct ErrorBody {
    code: u32,
    message: String,
}

#[derive(Serialize)]
pub(super) struct ErrorReply {
    pub(super) error: ErrorBody,
}

impl ApiError {
    /// The code for this kind of error. For a backend error, callers get the backend's own code instead.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Unauthorized(_) => ErrorCode::Unauthorized,
            Self::PermissionDenied(_) => ErrorCode::PermissionDenied,
            Self::Malformed(_) | Self::BadRequest(_) | Self::Backend { .. } => {
                ErrorCode::BadRequest
            }
            Self::TooManyCommands(_) | Self::LimitExceeded(_) => ErrorCode::LimitExceeded,
            Self::BodyRead(error) => body_error_code(*error),
            Self::UnknownChannel(_) => ErrorCode::UnknownChannel,
            Self::NotAvailable(_) => ErrorCode::NotAvailable,
            Self::MethodNotFound(_) => ErrorCode::MethodNotFound,
            Self::UnknownPosition => ErrorCode::UnrecoverablePosition,
            Self::Refused(code) => *code,
            Self::Busy => ErrorCode::TooManyRequests,
            Self::Unreachable(_) => ErrorCode::NoReplica,
            Self::Timeout => ErrorCode::Internal,
        }
    }

    /// Whether the same call may succeed later.
    pub fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::Busy
                | Self::Unreachable(_)
                | Self::Timeout
                | Self::BodyRead(BodyError::Timeout | BodyError::NoMemory)
        ) || matches!(self, Self::Refused(code) if code.is_temporary())
    }

    /// The HTTP status. It is 200 for errors of a well-formed call, as Centrifugo's libraries expect.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Unauthorized(_) => StatusCode::UNAUTHORIZED,
            Self::Malformed(_) => StatusCode::BAD_REQUEST,
            Self::BodyRead(BodyError::TooLarge(_)) | Self::TooManyCommands(_) => {
                StatusCode::PAYLOAD_TOO_LARGE
            }
            Self::BodyRead(BodyError::Timeout) => StatusCode::REQUEST_TIMEOUT,
            Self::BodyRead(BodyError::Truncated) => StatusCode::BAD_REQUEST,
            Self::BodyRead(BodyError::NoMemory) => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::OK,
        }
    }

    /// The response for a caller that matches [`wants_http_status`]: Centrifugo's HTTP status for the error code, with
    /// the error as the whole body.
    pub(super) fn to_status_response(&self) -> Response {
        let status = match (self.status(), self.code()) {
            (StatusCode::OK, code) => match code {
                ErrorCode::PermissionDenied => StatusCode::FORBIDDEN,
                ErrorCode::UnknownChannel | ErrorCode::MethodNotFound => StatusCode::NOT_FOUND,
                ErrorCode::BadRequest | ErrorCode::NotAvailable | ErrorCode::LimitExceeded => {
                    StatusCode::BAD_REQUEST
                }
                ErrorCode::UnrecoverablePosition => StatusCode::RANGE_NOT_SATISFIABLE,
                ErrorCode::TooManyRequests => StatusCode::TOO_MANY_REQUESTS,
                ErrorCode::NoMemory | ErrorCode::NoDisk | ErrorCode::NoReplica => {
                    StatusCode::SERVICE_UNAVAILABLE
                }
                _ => StatusCode::INTERNAL_SERVER_ERROR,
            },
            (status, _) => status,
        };
        (status, Json(self.body())).into_response()
    }

    pub(super) fn body(&self) -> ErrorBody {
        let code = match self {
            Self::Backend { code, .. } => *code,
            error => error.code().code(),
        };
        ErrorBody { code, message: self.to_string() }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = (self.status(), Json(ErrorReply { error: self.body() })).into_response();
        if matches!(self, Self::Unauthorized(_) | Self::BodyRead(_)) {
            // The connection can't be reused, because the body wasn't read completely.
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}

impl From<BodyError> for ApiError {
    fn from(error: BodyError) -> Self {
        Self::BodyRead(error)
    }
}

/// The error code for a body that couldn't be read completely.
fn body_error_code(error: BodyError) -> ErrorCode {
    match error {
        BodyError::Timeout | BodyError::Truncated => ErrorCode::BadRequest,
        BodyError::TooLarge(_) => ErrorCode::LimitExceeded,
        BodyError::NoMemory => ErrorCode::NoMemory,
    }
}

/// Whether the caller has asked for errors to be reported through the HTTP status.
pub(super) fn wants_http_status(headers: &HeaderMap) -> bool {
    headers.get("x-centrifugo-error-mode").is_some_and(|mode| mode == "transport")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_start_with_the_text_of_their_code() {
        let reason = || "why".to_owned();
        for error in [
            ApiError::Unauthorized("why"),
            ApiError::PermissionDenied(reason()),
            ApiError::Malformed(reason()),
            ApiError::BodyRead(BodyError::Timeout),
            ApiError::BodyRead(BodyError::Truncated),
            ApiError::BodyRead(BodyError::TooLarge(1)),
            ApiError::BodyRead(BodyError::NoMemory),
            ApiError::TooManyCommands(1),
            ApiError::BadRequest(reason()),
            ApiError::LimitExceeded(reason()),
            ApiError::UnknownChannel(reason()),
            ApiError::NotAvailable(reason()),
            ApiError::MethodNotFound(reason()),
            ApiError::UnknownPosition,
            ApiError::Refused(ErrorCode::PermissionDenied),
            ApiError::Busy,
            ApiError::Unreachable(reason()),
            ApiError::Timeout,
        ] {
            let (message, prefix) = (error.to_string(), error.code().message());
            let detail = message.strip_prefix(prefix).unwrap_or_else(|| panic!("{message}"));
            assert!(detail.is_empty() || detail.starts_with(": "), "{message}");
        }
    }
}
