//! Parses the results of hook calls. The fields are the same as the claims of tokens, and payloads may be arbitrary
//! bytes.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::claims::{
    SubscriptionOptions, copy_to_bytes, is_within_limit, meta_warning, parse_channels,
    parse_filter, parse_subs, refuse_connection_filter,
};
use super::parse::{parse_claim, parse_payload, parse_time, raw_fields};
use super::{ConnectClaims, Credentials, Grant, Lifetime, TokenError};
use orbweb_centrifuge::Filter;

/// The result of a connect hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConnectHookResult {
    pub(crate) claims: ConnectClaims,
    /// Data for the client in the connect reply; empty = none.
    pub(crate) data: Bytes,
}

/// The result of a refresh hook for a connection or a subscription.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct RefreshHookResult {
    /// Whether it expires now.
    pub(crate) expired: bool,
    /// The new expiry time, in seconds since the Unix epoch; `None` = never.
    pub(crate) expires_at: Option<u64>,
    /// New JSON that other clients see; `None` = unchanged.
    pub(crate) info: Option<Bytes>,
    /// New JSON that no client sees; `None` = unchanged.
    pub(crate) meta: Option<Bytes>,
    /// A new filter for the subscription; `None` = unchanged.
    pub(crate) filter: Option<Arc<Filter>>,
    /// Describes an invalid field that was ignored.
    pub(crate) warning: Option<String>,
}

/// The result of a publish hook.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct PublishHookResult {
    /// A replacement for the client's payload; empty = keep the client's.
    pub(crate) data: Bytes,
    pub(crate) tags: BTreeMap<String, String>,
    pub(crate) skip_history: bool,
    pub(crate) idempotency_key: String,
    /// 0 = none.
    pub(crate) version: u64,
    pub(crate) version_epoch: String,
}

raw_fields! {
    /// Every field that the result of any hook may have.
    #[derive(Default)]
    struct ResultFields {
        user expired expire_at info b64info data b64data meta channels subs tags skip_history
        idempotency_key version version_epoch server_tags_filter
    }
}

fn parse_fields(result: &str) -> Result<ResultFields<'_>, TokenError> {
    let invalid = |reason: String| TokenError::Claim(format!("result must be an object{reason}"));
    match result {
        // PHP encodes an empty object as `[]`. Other lists are rejected, because serde would parse their values as
        // fields.
        "[]" => Ok(ResultFields::default()),
        result if !result.starts_with('{') => Err(invalid(String::new())),
        result => serde_json::from_str(result).map_err(|error| invalid(format!(": {error}"))),
    }
}

/// Treats an empty list, which PHP sends for an empty object, as absent.
fn without_empty_list(value: Option<&RawValue>) -> Option<&RawValue> {
    value.filter(|value| value.get() != "[]")
}

impl ResultFields<'_> {
    fn expires_at(&self) -> Result<Option<u64>, TokenError> {
        Ok(parse_time("expire_at", self.expire_at)?.filter(|at| *at > 0))
    }

    fn meta(&self) -> Option<Bytes> {
        self.meta.map(RawValue::get).filter(is_within_limit).map(copy_to_bytes)
    }
}

/// Parses the result of a connect hook. `now` becomes the issue time of the credentials.
pub(crate) fn parse_connect_result(
    result: &str,
    now: u64,
) -> Result<ConnectHookResult, TokenError> {
    let fields = parse_fields(result)?;
    refuse_connection_filter(fields.server_tags_filter)?;
    let mut channels = parse_subs(without_empty_list(fields.subs))?;
    channels.extend(parse_channels(fields.channels)?);
    let mut lifetime = Lifetime::until(fields.expires_at()?);
    lifetime.by_backend = true;
    let claims = ConnectClaims {
        user: parse_claim("user", "a string", fields.user)?.unwrap_or_default(),
        lifetime,
        info: parse_payload("info", fields.info, fields.b64info)?,
        channels,
        credentials: Credentials {
            issued_at: Some(now),
            meta: fields.meta(),
            ..Credentials::default()
        },
        warning: meta_warning(fields.meta),
    };
    Ok(ConnectHookResult { claims, data: parse_payload("data", fields.data, fields.b64data)? })
}

/// Parses the result of a subscribe hook.
pub(crate) fn parse_subscribe_result(result: &str) -> Result<Grant, TokenError> {
    let mut lifetime = Lifetime::until(parse_fields(result)?.expires_at()?);
    lifetime.by_backend = lifetime.expires_at.is_some();
    let options: SubscriptionOptions<'_> = match result {
        "[]" => return Ok(Grant::default()),
        result => serde_json::from_str(result).map_err(|error| {
            TokenError::Claim(format!("override must be an object of boolean options: {error}"))
        })?,
    };
    Ok(Grant { lifetime, ..options.grant()? })
}

/// Parses the result of a refresh hook.
pub(crate) fn parse_refresh_result(result: &str) -> Result<RefreshHookResult, TokenError> {
    let fields = parse_fields(result)?;
    let info = parse_payload("info", fields.info, fields.b64info)?;
    Ok(RefreshHookResult {
        expired: parse_claim("expired", "true or false", fields.expired)?.unwrap_or_default(),
        expires_at: fields.expires_at()?,
        info: Some(info).filter(|info| !info.is_empty()),
        meta: fields.meta(),
        filter: parse_filter(fields.server_tags_filter)?,
        warning: meta_warning(fields.meta),
    })
}

/// Parses the result of a publish hook.
pub(crate) fn parse_publish_result(result: &str) -> Result<PublishHookResult, TokenError> {
    let fields = parse_fields(result)?;
    let tags = parse_claim("tags", "an object of strings", without_empty_list(fields.tags))?;
    let string = |name, value| Ok(parse_claim(name, "a string", value)?.unwrap_or_default());
    Ok(PublishHookResult {
        data: parse_payload("data", fields.data, fields.b64data)?,
        tags: tags.unwrap_or_default(),
        skip_history: parse_claim("skip_history", "true or false", fields.skip_history)?
            .unwrap_or_default(),
        idempotency_key: string("idempotency_key", fields.idempotency_key)?,
        version: parse_claim("version", "a non-negative integer", fields.version)?
            .unwrap_or_default(),
        version_epoch: string("version_epoch", fields.version_epoch)?,
    })
}

/// Parses the result of an RPC hook.
pub(crate) fn parse_rpc_result(result: &str) -> Result<Bytes, TokenError> {
    let fields = parse_fields(result)?;
    parse_payload("data", fields.data, fields.b64data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connect_result_has_the_identity_and_the_grants() {
        let result = r#"{"user":"56","expire_at":0,"info":{"name":"Ann"},"data":{"a":1},"meta":{"m":1},
            "channels":["news"],"subs":{"chat:a":{"b64data":"CAE=","override":{"presence":{"value":false}}}}}"#;
        let ConnectHookResult { claims, data } = parse_connect_result(result, 7).expect("a result");
        assert_eq!((&*claims.user, claims.lifetime.expires_at), ("56", None));
        assert_eq!((&claims.info[..], &data[..]), (&br#"{"name":"Ann"}"#[..], &br#"{"a":1}"#[..]));
        assert_eq!(claims.credentials.meta(), Some(r#"{"m":1}"#));
        let binary_grant = Grant { data: "\t\"CAE=\"".into(), hidden: true, ..Grant::default() };
        let expected = [("chat:a".to_owned(), binary_grant), ("news".to_owned(), Grant::default())];
        assert_eq!(claims.channels, expected);
    }

    #[test]
    fn empty_lists_from_php_count_as_empty_objects() {
        let anonymous =
            parse_connect_result(r#"{"user":"","subs":[],"channels":null}"#, 7).expect("a result");
        assert_eq!((&*anonymous.claims.user, anonymous.claims.channels.len()), ("", 0));
        assert_eq!(parse_subscribe_result("[]"), Ok(Grant::default()));
        assert_eq!(parse_refresh_result("[]"), Ok(RefreshHookResult::default()));
        assert_eq!(parse_publish_result(r#"{"tags":[]}"#), Ok(PublishHookResult::default()));
    }

    #[test]
    fn oversized_meta_is_ignored_with_a_warning() {
        let result = format!(r#"{{"meta":"{}"}}"#, "m".repeat(4_095));
        let ConnectClaims { credentials, warning, .. } =
            parse_connect_result(&result, 7).expect("a result").claims;
        assert_eq!(credentials.meta, None);
        assert!(warning.is_some_and(|reason| reason.contains("4097 bytes")));
        assert!(parse_refresh_result(&result).expect("a result").warning.is_some());
        assert_eq!(parse_refresh_result(r#"{"meta":1}"#).expect("a result").warning, None);
    }

    #[test]
    fn an_error_names_the_invalid_field() {
        let failures = [
            parse_connect_result(r#"{"user":56}"#, 7).map(drop),
            parse_subscribe_result(r#"{"b64info":"?"}"#).map(drop),
            parse_refresh_result(r#"{"expire_at":"soon"}"#).map(drop),
            parse_publish_result(r#"{"tags":["a"]}"#).map(drop),
            parse_rpc_result("7").map(drop),
            parse_connect_result(r#"["root"]"#, 7).map(drop),
        ];
        let names = ["user", "b64info", "expire_at", "tags", "result", "result"];
        for (failure, name) in failures.into_iter().zip(names) {
            let message = failure.expect_err(name).to_string();
            assert!(message.contains(name), "{message}");
        }
    }
}
