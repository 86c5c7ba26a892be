//! The table of methods, which becomes the OpenAPI document, says what the server reads and answers.
use std::collections::BTreeSet;

use super::*;
use crate::api::call::BATCH;
use crate::api::fields::TAKEN;
use crate::api::methods::{ApiMethod, FieldKind, FieldSpec};

/// A value of this kind that every field takes.
fn sample(kind: FieldKind) -> Value {
    match kind {
        FieldKind::Short(32) => json!("000000000000000000000000000000ab"),
        FieldKind::Short(_) | FieldKind::Text => json!("x"),
        FieldKind::Base64 => json!("eyJhIjoxfQ=="),
        FieldKind::Count => json!(1),
        FieldKind::Whole => json!(4000),
        FieldKind::Flag => json!(true),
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
    method.takes.iter().copied().flatten()
}

/// The names of all fields, also of those in objects.
fn names<'a>(fields: impl Iterator<Item = &'a FieldSpec>, into: &mut BTreeSet<String>) {
    for field in fields {
        into.insert(field.name.to_owned());
        if let FieldKind::Object(inner) = field.kind {
            names(inner.iter(), into);
        }
    }
}

/// Whether a value is of this kind, without fields that the table doesn't name.
fn fits(kind: FieldKind, value: &Value) -> bool {
    let has = |fields: &'static [FieldSpec]| {
        let Some(object) = value.as_object() else { return false };
        let missing = fields.iter().any(|field| field.needed && !object.contains_key(field.name));
        let mut all = object.iter().map(|(name, value)| {
            let field = fields.iter().find(|field| field.name == name);
            field.is_some_and(|field| fits(field.kind, value))
        });
        !missing && all.all(|fits| fits)
    };
    match kind {
        FieldKind::Short(_) | FieldKind::Text | FieldKind::Base64 => value.is_string(),
        FieldKind::Count => value.is_u64(),
        FieldKind::Whole => value.is_i64(),
        FieldKind::Flag => value.is_boolean(),
        FieldKind::Json => true,
        FieldKind::List(item, _) => {
            value.as_array().is_some_and(|all| all.iter().all(|value| fits(*item, value)))
        }
        FieldKind::Map(of) => {
            value.as_object().is_some_and(|all| all.values().all(|value| fits(*of, value)))
        }
        FieldKind::Object(fields) => has(fields),
        FieldKind::Outcome(fields) => {
            value["error"].is_object() || fits(FieldKind::Object(fields), &value["result"])
        }
        FieldKind::OrError(fields) => value["error"].is_object() || has(fields),
    }
}

#[tokio::test(start_paused = true)]
async fn the_table_names_exactly_the_parameters_that_are_read() {
    let node = node();
    node.departure.reach(DepartureStage::Left(Remains::default()));
    for method in methods::all() {
        TAKEN.take();
        let all = object(parameters(method));
        node.call(method.name, all.clone()).await;
        // Some fields exclude others, and then the rest isn't read.
        for field in parameters(method).filter(|field| !field.needed) {
            let mut fewer = object(parameters(method).filter(|field| field.needed));
            fewer[field.name] = all[field.name].clone();
            node.call(method.name, fewer).await;
        }
        let mut named = BTreeSet::new();
        names(parameters(method), &mut named);
        assert_eq!(TAKEN.take(), named, "{}", method.name);
        for field in parameters(method).filter(|field| field.needed) {
            // A token has one name.
            let left_out = [field.name, "client", "session"];
            let lacking = parameters(method).filter(|field| !left_out.contains(&field.name));
            let lacking = object(lacking);
            let (code, said) = node.refused(method.name, lacking).await;
            assert!(code == 107 && said.contains(field.name), "{} {said}", method.name);
        }
    }
    TAKEN.take();
    node.call("batch", json!({"commands": [], "parallel": true})).await;
    assert_eq!(
        TAKEN.take().into_iter().collect::<Vec<_>>(),
        BATCH.iter().map(|field| field.name).collect::<Vec<_>>()
    );
}

#[tokio::test(start_paused = true)]
async fn the_table_names_exactly_what_is_answered() {
    let node = node();
    node.departure.reach(DepartureStage::Left(Remains::default()));
    for method in methods::all() {
        let mut call = object(parameters(method).filter(|field| field.needed));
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
        let right = fits(FieldKind::Object(method.gives), &reply["result"]);
        assert!(right, "{}: {reply}", method.name);
    }
}

#[tokio::test(start_paused = true)]
async fn the_document_needs_no_key_and_has_every_method() {
    let node = node();
    let request = Request::get("/api/openapi.json").body(Body::empty());
    let (status, headers, text) = node.send(request.expect("a sound request")).await;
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
    const PAGE: &str = include_str!("../../../docs/server-api.md");
    let strict = PAGE.lines().find(|line| line.contains("of Orbweb's own")).expect("their list");
    let node = node();
    node.departure.reach(DepartureStage::Left(Remains::default()));
    for method in methods::all() {
        let row = format!("\n| `{}` | `{}` | ", method.name, method.right.name());
        assert!(PAGE.contains(&row), "docs/server-api.md lacks {row}");
        let mut call = object(parameters(method).filter(|field| field.needed));
        call["unheard-of"] = json!(1);
        let reply = node.call(method.name, call).await;
        let refused = reply["error"]["message"].as_str().is_some_and(|it| it.contains("unheard"));
        let listed = strict.contains(&format!("`{}`", method.name));
        assert_eq!(
            refused, listed,
            "docs/server-api.md, fields that aren't served: {}",
            method.name
        );
    }
}
