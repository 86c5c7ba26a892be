//! The OpenAPI document at `GET /api/openapi.json`. It is generated from the method table and needs no API key.
use std::sync::LazyLock;

use axum::http::header;
use axum::response::IntoResponse;
use serde_json::{Map, Value, json};

use super::call::BATCH;
use super::methods::{self, ApiMethod};
use super::schema::{FieldKind, FieldSpec};
use orbweb_protocol::codes::ErrorCode;

/// The error codes that callers can get.
const CODES: [ErrorCode; 13] = [
    ErrorCode::Internal,
    ErrorCode::Unauthorized,
    ErrorCode::UnknownChannel,
    ErrorCode::PermissionDenied,
    ErrorCode::MethodNotFound,
    ErrorCode::LimitExceeded,
    ErrorCode::BadRequest,
    ErrorCode::NotAvailable,
    ErrorCode::TooManyRequests,
    ErrorCode::UnrecoverablePosition,
    ErrorCode::NoMemory,
    ErrorCode::NoDisk,
    ErrorCode::NoReplica,
];

static DOCUMENT: LazyLock<String> = LazyLock::new(|| document().to_string());

/// `GET /api/openapi.json`.
pub(super) async fn get() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], DOCUMENT.as_str())
}

fn document() -> Value {
    let mut paths: Map<String, Value> = methods::all().map(path).collect();
    let batch_reply = json!({"replies": {
        "type": "array",
        "description": "One per command: an object with one field, which is the method name or `error`.",
        "items": {"type": "object"},
    }});
    paths.insert(
        "/api/batch".to_owned(),
        json!({"post": {
            "operationId": "batch",
            "summary": "Calls several methods. The API key needs the permission for each.",
            "requestBody": body(object(BATCH.iter())),
            "responses": responses(json!({
                "type": "object", "properties": batch_reply,
            })),
        }}),
    );
    json!({
        "openapi": "3.0.3",
        "info": {
            "title": "Orbweb server API",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Backends can publish, read and manage through any node of the cluster. A response has either a `result` or an `error`.",
        },
        "paths": paths,
        "security": [{"key": []}],
        "components": {
            "securitySchemes": {
                "key": {"type": "apiKey", "in": "header", "name": "X-API-Key"},
            },
            "schemas": {"Error": error(), "Failure": failure()},
        },
    })
}

fn path(method: &ApiMethod) -> (String, Value) {
    let ApiMethod { name, right, summary, params, result, .. } = method;
    let reply = json!({
        "type": "object",
        "properties": {"result": object(result.iter()), "error": reference("Error")},
    });
    let operation = json!({
        "operationId": name,
        "summary": summary,
        "description": format!("The API key needs `{}` in its `rights`.", right.name()),
        "requestBody": body(object(params.iter().copied().flatten())),
        "responses": responses(reply.clone()),
    });
    let mut path = json!({ "post": operation });
    if let Some(parameters) = query_parameters(name) {
        path["get"] = json!({
            "operationId": format!("look_up_{name}"),
            "summary": summary,
            "parameters": parameters,
            "responses": responses(reply),
        });
    }
    (format!("/api/{name}"), path)
}

/// The query parameters of a method that also accepts `GET`.
fn query_parameters(method: &str) -> Option<Value> {
    let key = json!({"name": "key", "in": "query", "required": true, "schema": {"type": "string"}});
    match method {
        "status" => Some(json!([])),
        "owner" => Some(json!([key])),
        _ => None,
    }
}

fn body(schema: Value) -> Value {
    json!({"required": true, "content": {"application/json": {"schema": schema}}})
}

fn responses(reply: Value) -> Value {
    let response = |description: &str, schema: Value| json!({"description": description, "content": {"application/json": {"schema": schema}}});
    let failure = || reference("Failure");
    json!({
        "200": response("The call was well-formed: check the body for `error`.", reply),
        "400": response("The body isn't JSON.", failure()),
        "401": response("The key is missing or wrong, or none is configured.", failure()),
        "413": response("The body is too large.", failure()),
    })
}

fn reference(schema: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{schema}")})
}

/// The schema of an error.
fn error() -> Value {
    let meanings = CODES.map(|code| format!("{}: {}", code.code(), code.message()));
    json!({
        "type": "object",
        "required": ["code", "message"],
        "properties": {
            "code": {
                "type": "integer",
                "description": format!("{}; other codes come from the backend that handles `rpc`", meanings.join("; ")),
            },
            "message": {"type": "string", "description": "Describes the cause."},
        },
    })
}

fn failure() -> Value {
    json!({"type": "object", "required": ["error"], "properties": {"error": reference("Error")}})
}

fn object<'a>(fields: impl Iterator<Item = &'a FieldSpec> + Clone) -> Value {
    let required: Vec<&str> =
        fields.clone().filter(|field| field.required).map(|field| field.name).collect();
    let properties = fields.map(|field| {
        let mut schema = schema(field.kind);
        if let Some(schema) = schema.as_object_mut() {
            schema.insert("description".to_owned(), field.description.into());
        }
        (field.name.to_owned(), schema)
    });
    let properties: Map<String, Value> = properties.collect();
    let mut object = json!({"type": "object", "properties": properties});
    if !required.is_empty() {
        // OpenAPI doesn't allow an empty `required` list.
        object["required"] = json!(required);
    }
    object
}

fn schema(kind: FieldKind) -> Value {
    match kind {
        FieldKind::BoundedText(bytes) => json!({"type": "string", "maxLength": bytes}),
        FieldKind::Text => json!({"type": "string"}),
        FieldKind::Base64 => json!({"type": "string", "format": "byte"}),
        FieldKind::Unsigned => json!({"type": "integer", "format": "int64", "minimum": 0}),
        FieldKind::Integer => json!({"type": "integer", "format": "int64"}),
        FieldKind::Bool => json!({"type": "boolean"}),
        FieldKind::Json => json!({}),
        FieldKind::List(item, usize::MAX) => json!({"type": "array", "items": schema(*item)}),
        FieldKind::List(item, max_items) => {
            json!({"type": "array", "items": schema(*item), "maxItems": max_items})
        }
        FieldKind::Map(value) => json!({"type": "object", "additionalProperties": schema(*value)}),
        FieldKind::Object(fields) => object(fields.iter()),
        FieldKind::Outcome(fields) => json!({
            "type": "object",
            "properties": {"result": object(fields.iter()), "error": reference("Error")},
        }),
        FieldKind::OrError(fields) => {
            let mut schema = object(fields.iter());
            schema["properties"]["error"] = reference("Error");
            schema
        }
    }
}
