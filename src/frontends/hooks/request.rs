//! The body of a request to a backend, in the format of Centrifugo's HTTP proxies.
use std::str::from_utf8;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::value::RawValue;
use thiserror::Error;

use orbweb_client::traces::TraceContext;

/// The input of a hook call. Fields that don't apply to the kind of hook stay empty.
#[derive(Debug, Clone, Copy, Default)]
pub struct HookRequest<'a> {
    /// The connection's ID.
    pub client: &'a str,
    /// The name of the connection's transport.
    pub transport: &'static str,
    /// The format of the connection's messages: `json` or `protobuf`.
    pub protocol: &'static str,
    /// The user, who may be anonymous; `None` if the backend has to identify the user.
    pub user: Option<&'a str>,
    /// The name that the SDK or the application reports.
    pub name: &'a str,
    /// The version that the application reports.
    pub version: &'a str,
    /// The channels in the client's connect command.
    pub channels: &'a [&'a str],
    /// The channel that the request is about.
    pub channel: &'a str,
    /// The RPC method that the client calls.
    pub method: &'a str,
    /// The connection's JSON metadata, which no client sees.
    pub meta: Option<&'a str>,
    /// The payload, as the client sent it.
    pub data: &'a [u8],
    /// The trace to which the request belongs.
    pub trace: Option<TraceContext>,
    /// Whether the request has no side effects, so that it may be sent twice.
    pub idempotent: bool,
}

/// The payload can't be embedded in a JSON request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the payload isn't JSON, and the hook has no `binary_encoding`")]
pub struct NotJson;

/// The JSON body, with Centrifugo's field names and order.
#[derive(Serialize)]
struct RequestBody<'a> {
    client: &'a str,
    transport: &'a str,
    protocol: &'a str,
    encoding: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<&'a str>,
    #[serde(skip_serializing_if = "str::is_empty")]
    channel: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    method: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    meta: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "String::is_empty")]
    b64data: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    version: &'a str,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    channels: &'a [&'a str],
}

impl HookRequest<'_> {
    /// Encodes the body for a hook with these options.
    pub(super) fn encode(&self, binary: bool, with_meta: bool) -> Result<Vec<u8>, NotJson> {
        let json = |text| serde_json::from_str::<&RawValue>(text).ok();
        let data = match self.data {
            [] => None,
            _ if binary => None,
            data => Some(from_utf8(data).ok().and_then(json).ok_or(NotJson)?),
        };
        let body = RequestBody {
            client: self.client,
            transport: self.transport,
            protocol: self.protocol,
            encoding: if binary { "binary" } else { "json" },
            user: self.user,
            channel: self.channel,
            method: self.method,
            meta: self.meta.filter(|_| with_meta).and_then(json),
            data,
            b64data: if binary { STANDARD.encode(self.data) } else { String::new() },
            name: self.name,
            version: self.version,
            channels: self.channels,
        };
        serde_json::to_vec(&body).map_err(|_| NotJson)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUBLISH: HookRequest<'_> = HookRequest {
        client: "c1",
        transport: "websocket",
        protocol: "json",
        user: Some("56"),
        channel: "chat:index",
        meta: Some(r#"{"plan": "gold"}"#),
        data: br#"{"input":"hello"}"#,
        name: "",
        version: "",
        channels: &[],
        method: "",
        trace: None,
        idempotent: false,
    };

    fn body(request: HookRequest<'_>, binary: bool, with_meta: bool) -> String {
        let body = request.encode(binary, with_meta).expect("JSON");
        String::from_utf8(body).expect("UTF-8")
    }

    #[test]
    fn bodies_have_centrifugos_fields() {
        let prefix = r#"{"client":"c1","transport":"websocket","protocol":"json","encoding""#;
        assert_eq!(
            body(PUBLISH, false, false),
            format!(
                r#"{prefix}:"json","user":"56","channel":"chat:index","data":{{"input":"hello"}}}}"#
            )
        );
        assert_eq!(
            body(PUBLISH, true, true),
            format!(
                r#"{prefix}:"binary","user":"56","channel":"chat:index","meta":{{"plan": "gold"}},"b64data":"eyJpbnB1dCI6ImhlbGxvIn0="}}"#
            )
        );
        let connect = HookRequest { user: None, channel: "", data: b"", name: "js", ..PUBLISH };
        assert_eq!(body(connect, false, false), format!(r#"{prefix}:"json","name":"js"}}"#));
        let anonymous = HookRequest { user: Some(""), ..connect };
        assert!(body(anonymous, false, false).contains(r#""user":"""#));
    }

    #[test]
    fn non_json_payloads_need_binary_encoding() {
        let bytes = HookRequest { data: b"\x08\x01", ..PUBLISH };
        assert_eq!(bytes.encode(false, false), Err(NotJson));
        assert!(body(bytes, true, false).contains(r#""b64data":"CAE=""#));
    }
}
