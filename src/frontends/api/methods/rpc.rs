//! The `rpc` method: an API caller invokes a method of the operator's backend, as clients do. The node's built-in
//! methods aren't available here, because they refer to the calling client.
use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::{ApiMethod, run};
use crate::Api;
use crate::error::ApiError;
use crate::params::Params;
use crate::schema::*;
use orbweb_config::ApiRight::Manage;
use orbweb_hooks::{BackendError, Decision, HookError, HookRequest};
use orbweb_protocol::codes::ErrorCode;

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "rpc",
    right: Manage,
    summary: "Calls a method of the operator's backend.",
    params: &[&[
        required("method", Text, "The name of the method."),
        optional("params", Json, "The argument of the method."),
        optional("data", Json, "An alias of `params`."),
    ]],
    result: &[optional("data", Json, "The backend's result.")],
    run: run!(rpc),
}];

#[derive(Serialize)]
pub(crate) struct RpcResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Box<RawValue>>,
}

/// The backend's result, in the same format as for clients.
#[derive(Deserialize, Default)]
#[serde(default)]
struct BackendResult<'a> {
    data: Option<Box<RawValue>>,
    #[serde(borrow)]
    b64data: Option<Cow<'a, str>>,
}

impl Api {
    pub(crate) async fn rpc(&self, mut fields: Params<'_>) -> Result<RpcResult, ApiError> {
        // Clients call it `data`.
        let (params, data) = (fields.payload("params"), fields.payload("data"));
        let method: String = fields.required("method")?;
        let Some(backend) = self.hooks.rpc() else {
            let method: String = method.chars().take(64).collect();
            let reason = format!("{method:?} of `rpc`: `client.rpc_hook` isn't set");
            return Err(ApiError::MethodNotFound(reason));
        };
        let request = HookRequest {
            transport: "server_api",
            protocol: "json",
            // An API caller isn't a user, so the backend treats it as anonymous.
            user: Some(""),
            method: &method,
            data: params.or(data).map_or("", RawValue::get).as_bytes(),
            ..HookRequest::default()
        };
        let request = backend.prepare(&request, None);
        let request = request.map_err(|error| ApiError::BadRequest(error.to_string()))?;
        match backend.send(request).await {
            Ok(Ok(Decision::Allowed(result, _))) => parse_backend_result(result.as_deref())
                .map_err(|reason| {
                    backend.log_error(&HookError::InvalidResponse(reason));
                    ApiError::Refused(ErrorCode::Internal)
                }),
            Ok(Ok(Decision::Refused(BackendError { code, message, .. }))) => {
                Err(ApiError::Backend { code, message })
            }
            Ok(Ok(Decision::Disconnect { code, reason })) => {
                Err(ApiError::Backend { code: code.into(), message: reason })
            }
            // The hook has already logged the cause.
            Ok(Err(_)) | Err(_) => Err(ApiError::Timeout),
        }
    }
}

fn parse_backend_result(result: Option<&RawValue>) -> Result<RpcResult, String> {
    let text = result.map_or("{}", RawValue::get);
    let BackendResult { data, b64data } =
        serde_json::from_str(text).map_err(|error| format!("`result`: {error}"))?;
    let Some(text) = b64data.filter(|text| !text.is_empty()) else {
        return Ok(RpcResult { data });
    };
    let bytes = STANDARD.decode(&*text).map_err(|_| "`b64data` isn't base64".to_owned())?;
    // Bytes that aren't JSON stay in base64, as in a history.
    let data = serde_json::from_slice(&bytes).or_else(|_| to_raw_value(&text));
    Ok(RpcResult { data: data.ok() })
}
