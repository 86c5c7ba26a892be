//! Checks that the method table, from which the OpenAPI document is generated, matches what the server reads and
//! returns.
use std::collections::BTreeSet;

use super::*;
use crate::call::BATCH;
use crate::methods::ApiMethod;
use crate::params::REQUESTED_FIELDS;
use crate::schema::{FieldKind, FieldSpec};

/// A sample value that every field of this kind accepts.
fn sample(kind: FieldKind) -> Value {
    match kind {
        FieldKind::BoundedText(32) => json!("000000000000000000000000000000ab"),
        FieldKind::BoundedText(_) | FieldKind::Text => json!("x"),
        FieldKind::Base64 => json!("eyJhIjoxfQ=="),
        FieldKind::Unsigned => json!(1),
        FieldKind::Integer => json!(4000),
        FieldKind::Bool => json!(true),
        FieldKind::Json => json!({"n": 1}),
        FieldKind::List(item, _) => json!([sample(*item)]),
        FieldKind::Map(value) => json!({ "x": sample(*value) }),
        FieldKind::Object(fields) | FieldKind::Outcome(fields) | FieldKind::OrError(fields) => {
            object(fields.iter())
        }
    }
}

fn object<'a>(fields: impl Iterator<Item = &'a FieldSpec>) -> Value {
    fields.map(|field| (field.name.to_owned(), sample(field.kind))).collect()
}

fn parameters(method: &ApiMethod) -> impl Iterator<Item = &'static FieldSpec> + Clone {
    method.params.iter().copied().flatten()
}

/// Collects the names of all fields, including nested ones.
fn names<'a>(fields: impl Iterator<Item = &'a FieldSpec>, into: &mut BTreeSet<String>) {
    for field in fields {
        into.insert(field.name.to_owned());
        if let FieldKind::Object(inner) = field.kind {
            names(inner.iter(), into);
        }
    }
}

/// Whether a value is of this kind and has no undeclared fields.
fn conforms(kind: FieldKind, value: &Value) -> bool {
    let has_fields = |fields: &'static [FieldSpec]| {
        let Some(object) = value.as_object() else { return false };
        let missing = fields.iter().any(|field| field.required && !object.contains_key(field.name));
        let mut all = object.iter().map(|(name, value)| {
            let field = fields.iter().find(|field| field.name == name);
            field.is_some_and(|field| conforms(field.kind, value))
        });
        !missing && all.all(|is_valid| is_valid)
    };
    match kind {
        FieldKind::BoundedText(_) | FieldKind::Text | FieldKind::Base64 => value.is_string(),
        FieldKind::Unsigned => value.is_u64(),
        FieldKind::Integer => value.is_i64(),
        FieldKind::Bool => value.is_boolean(),
        FieldKind::Json => true,
        FieldKind::List(item, _) => {
            value.as_array().is_some_and(|all| all.iter().all(|value| conforms(*item, value)))
        }
        FieldKind::Map(value_kind) => value
            .as_object()
            .is_some_and(|all| all.values().all(|value| conforms(*value_kind, value))),
        FieldKind::Object(fields) => has_fields(fields),
        FieldKind::Outcome(fields) => {
            value["error"].is_object() || conforms(FieldKind::Object(fields), &value["result"])
        }
        FieldKind::OrError(fields) => value["error"].is_object() || has_fields(fields),
    }
}

#[tokio::test(start_paused = true)]
async fn the_method_table_lists_exactly_the_parameters_that_are_read() {
    let node = node();
    node.drain_state.advance_to(DrainStage::Left(DrainOutcome::default()));
    for method in methods::all() {
        REQUESTED_FIELDS.take();
        let all = object(parameters(method));
        node.call(method.name, all.clone()).await;
        // Some fields are mutually exclusive, and the handler then stops before it reads the rest.
        for field in parameters(method).filter(|field| !field.required) {
            let mut minimal = object(parameters(method).filter(|field| field.required));
            minimal[field.name] = all[field.name].clone();
            node.call(method.name, minimal).await;
        }
        let mut declared = BTreeSet::new();
        names(parameters(method), &mut declared);
        assert_eq!(REQUESTED_FIELDS.take(), declared, "{}", method.name);
        for field in parameters(method).filter(|field| field.required) {
            // Only one field may identify a token.
            let omitted = [field.name, "client", "session"];
            let incomplete = parameters(method).filter(|field| !omitted.contains(&field.name));
            let incomplete = object(incomplete);
            let (code, message) = node.call_err(method.name, incomplete).await;
            assert!(code == 107 && message.contains(field.name), "{} {message}", method.name);
        }
    }
    REQUESTED_FIELDS.take();
    node.call("batch", json!({"commands": [], "parallel": true})).await;
    assert_eq!(
        REQUESTED_FIELDS.take().into_iter().collect::<Vec<_>>(),
        BATCH.iter().map(|field| field.name).collect::<Vec<_>>()
    );
}

#[tokio::test(start_paused = true)]
async fn the_method_table_lists_exactly_the_fields_that_are_returned() {
    let node = node();
    node.drain_state.advance_to(DrainStage::Left(DrainOutcome::default()));
    for method in methods::all() {
        let mut call = object(parameters(method).filter(|field| field.required));
        match method.name {
            "publish" => call["data"] = json!(1),
            "broadcast" => call = json!({"channels": ["chat:x", "nope:x"], "data": 1}),
            "value_set" => call["value"] = json!("1"),
            "history" => call["limit"] = json!(1),
            "revoke_token" => call["uid"] = json!("t"),
            _ => {}
        }
        if call["channel"].is_string() {
            call["channel"] = json!("chat:x");
        }
        let reply = node.call(method.name, call).await;
        let is_valid = conforms(FieldKind::Object(method.result), &reply["result"]);
        assert!(is_valid, "{}: {reply}", method.name);
    }
}

#[tokio::test(start_paused = true)]
async fn the_document_needs_no_key_and_has_every_method() {
    let node = node();
    let request = Request::get("/api/openapi.json").body(Body::empty());
    let (status, headers, text) = node.send(request.expect("a valid request")).await;
    assert!(status == StatusCode::OK && headers[header::CONTENT_TYPE] == "application/json");
    let document: Value = serde_json::from_str(&text).expect("JSON");
    let paths = document["paths"].as_object().expect("an object");
    assert_eq!(paths.len(), methods::all().count() + 1, "all, and `batch`");
    let publish = &paths["/api/publish"]["post"];
    let body = &publish["requestBody"]["content"]["application/json"]["schema"];
    assert_eq!(body["required"], json!(["channel"]));
    assert_eq!(body["properties"]["tags"]["additionalProperties"]["type"], "string");
    assert!(publish["description"].as_str().expect("text").contains("`publish`"));
}

#[tokio::test(start_paused = true)]
async fn the_manual_names_each_method_with_its_right_and_those_that_refuse_unknown_fields() {
    const PAGE: &str = include_str!("../../../../docs/reference/server-api.md");
    let strict_methods =
        PAGE.lines().find(|line| line.contains("of Orbweb's own")).expect("their list");
    let node = node();
    node.drain_state.advance_to(DrainStage::Left(DrainOutcome::default()));
    for method in methods::all() {
        let row = format!("\n| `{}` | `{}` | ", method.name, method.right.name());
        assert!(PAGE.contains(&row), "docs/reference/server-api.md lacks {row}");
        let mut call = object(parameters(method).filter(|field| field.required));
        call["unheard-of"] = json!(1);
        let reply = node.call(method.name, call).await;
        let refused = reply["error"]["message"].as_str().is_some_and(|it| it.contains("unheard"));
        let listed = strict_methods.contains(&format!("`{}`", method.name));
        assert_eq!(
            refused, listed,
            "docs/reference/server-api.md, unsupported fields: {}",
            method.name
        );
    }
}
