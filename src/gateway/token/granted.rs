//! Reads the results by which backends grant something to clients. The fields are those of tokens, and payloads may
//! be any bytes.
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::claims::{Options, copied, is_kept, names, subs, unused};
use super::form::{bytes, claim, raw_fields, time};
use super::{ConnectClaims, Credentials, Grant, Lifetime, TokenError};

/// The answer about a client that connects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::gateway) struct Connected {
    pub(in crate::gateway) claims: ConnectClaims,
    /// Data for the client, which comes with the connect reply; empty = none.
    pub(in crate::gateway) data: Bytes,
}

/// The answer about a connection or a subscription whose time is over.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(in crate::gateway) struct Renewed {
    /// Whether it ends now.
    pub(in crate::gateway) expired: bool,
    /// Its new end, in seconds of the Unix epoch; `None` = never.
    pub(in crate::gateway) expires: Option<u64>,
    /// JSON for others to see from now on; `None` = the same.
    pub(in crate::gateway) info: Option<Bytes>,
    /// JSON that no client sees; `None` = the same.
    pub(in crate::gateway) meta: Option<Bytes>,
    /// The mistake in a field that has no effect.
    pub(in crate::gateway) unused: Option<String>,
}

/// The answer about a publication.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(in crate::gateway) struct Published {
    /// The payload in place of the client's; empty = the client's.
    pub(in crate::gateway) data: Bytes,
    pub(in crate::gateway) tags: BTreeMap<String, String>,
    pub(in crate::gateway) skip_history: bool,
    pub(in crate::gateway) idempotency_key: String,
    /// 0 = none.
    pub(in crate::gateway) version: u64,
    pub(in crate::gateway) version_epoch: String,
}

raw_fields! {
    /// Every field that a result may have, whatever it is about.
    #[derive(Default)]
    struct ResultFields {
        user expired expire_at info b64info data b64data meta channels subs tags skip_history
        idempotency_key version version_epoch
    }
}

fn read(result: &str) -> Result<ResultFields<'_>, TokenError> {
    let wrong = |why: String| TokenError::Claim(format!("result must be an object{why}"));
    match result {
        // PHP writes an empty object so. A list of values would be read as fields, too.
        "[]" => Ok(ResultFields::default()),
        result if !result.starts_with('{') => Err(wrong(String::new())),
        result => serde_json::from_str(result).map_err(|error| wrong(format!(": {error}"))),
    }
}

/// An empty list of PHP in place of an empty object counts as none.
fn object(value: Option<&RawValue>) -> Option<&RawValue> {
    value.filter(|value| value.get() != "[]")
}

impl ResultFields<'_> {
    fn expires(&self) -> Result<Option<u64>, TokenError> {
        Ok(time("expire_at", self.expire_at)?.filter(|at| *at > 0))
    }

    fn meta(&self) -> Option<Bytes> {
        self.meta.map(RawValue::get).filter(is_kept).map(copied)
    }
}

/// Reads the result for a client that connects. `now`: the credentials are as old as the connection.
pub(in crate::gateway) fn connected(result: &str, now: u64) -> Result<Connected, TokenError> {
    let fields = read(result)?;
    let mut channels = subs(object(fields.subs))?;
    channels.extend(names(fields.channels)?);
    let mut lifetime = Lifetime::until(fields.expires()?);
    lifetime.by_backend = true;
    let claims = ConnectClaims {
        user: claim("user", "a text", fields.user)?.unwrap_or_default(),
        lifetime,
        info: bytes("info", fields.info, fields.b64info)?,
        channels,
        credentials: Credentials {
            issued: Some(now),
            meta: fields.meta(),
            ..Credentials::default()
        },
        unused: unused(fields.meta),
    };
    Ok(Connected { claims, data: bytes("data", fields.data, fields.b64data)? })
}

/// Reads the result for a client that subscribes.
pub(in crate::gateway) fn subscribed(result: &str) -> Result<Grant, TokenError> {
    let mut lifetime = Lifetime::until(read(result)?.expires()?);
    lifetime.by_backend = lifetime.expires.is_some();
    let options: Options<'_> = match result {
        "[]" => return Ok(Grant::default()),
        result => serde_json::from_str(result).map_err(|error| {
            TokenError::Claim(format!("override must be an object of switches: {error}"))
        })?,
    };
    Ok(Grant { lifetime, ..options.grant()? })
}

/// Reads the result for a connection or a subscription whose time is over.
pub(in crate::gateway) fn renewed(result: &str) -> Result<Renewed, TokenError> {
    let fields = read(result)?;
    let info = bytes("info", fields.info, fields.b64info)?;
    Ok(Renewed {
        expired: claim("expired", "true or false", fields.expired)?.unwrap_or_default(),
        expires: fields.expires()?,
        info: Some(info).filter(|info| !info.is_empty()),
        meta: fields.meta(),
        unused: unused(fields.meta),
    })
}

/// Reads the result for a publication.
pub(in crate::gateway) fn published(result: &str) -> Result<Published, TokenError> {
    let fields = read(result)?;
    let tags = claim("tags", "an object of texts", object(fields.tags))?;
    let text = |name, value| Ok(claim(name, "a text", value)?.unwrap_or_default());
    Ok(Published {
        data: bytes("data", fields.data, fields.b64data)?,
        tags: tags.unwrap_or_default(),
        skip_history: claim("skip_history", "true or false", fields.skip_history)?
            .unwrap_or_default(),
        idempotency_key: text("idempotency_key", fields.idempotency_key)?,
        version: claim("version", "a whole number", fields.version)?.unwrap_or_default(),
        version_epoch: text("version_epoch", fields.version_epoch)?,
    })
}

/// Reads the result of a method.
pub(in crate::gateway) fn returned(result: &str) -> Result<Bytes, TokenError> {
    let fields = read(result)?;
    bytes("data", fields.data, fields.b64data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backend_says_who_a_client_is_and_what_it_gets() {
        let result = r#"{"user":"56","expire_at":0,"info":{"name":"Ann"},"data":{"a":1},"meta":{"m":1},
            "channels":["news"],"subs":{"chat:a":{"b64data":"CAE=","override":{"presence":{"value":false}}}}}"#;
        let Connected { claims, data } = connected(result, 7).expect("a result");
        assert_eq!((&*claims.user, claims.lifetime.expires), ("56", None));
        assert_eq!((&claims.info[..], &data[..]), (&br#"{"name":"Ann"}"#[..], &br#"{"a":1}"#[..]));
        assert_eq!(claims.credentials.meta(), Some(r#"{"m":1}"#));
        let marked = Grant { data: "\t\"CAE=\"".into(), hidden: true, ..Grant::default() };
        let expected = [("chat:a".to_owned(), marked), ("news".to_owned(), Grant::default())];
        assert_eq!(claims.channels, expected);
    }

    #[test]
    fn empty_objects_of_php_are_lists() {
        let nobody = connected(r#"{"user":"","subs":[],"channels":null}"#, 7).expect("a result");
        assert_eq!((&*nobody.claims.user, nobody.claims.channels.len()), ("", 0));
        assert_eq!(subscribed("[]"), Ok(Grant::default()));
        assert_eq!(renewed("[]"), Ok(Renewed::default()));
        assert_eq!(published(r#"{"tags":[]}"#), Ok(Published::default()));
    }

    #[test]
    fn long_meta_is_forgotten_and_that_is_told() {
        let result = format!(r#"{{"meta":"{}"}}"#, "m".repeat(4_095));
        let ConnectClaims { credentials, unused, .. } =
            connected(&result, 7).expect("a result").claims;
        assert_eq!(credentials.meta, None);
        assert!(unused.is_some_and(|why| why.contains("4097 bytes")));
        assert!(renewed(&result).expect("a result").unused.is_some());
        assert_eq!(renewed(r#"{"meta":1}"#).expect("a result").unused, None);
    }

    #[test]
    fn a_mistake_is_named() {
        let mistakes = [
            connected(r#"{"user":56}"#, 7).map(drop),
            subscribed(r#"{"b64info":"?"}"#).map(drop),
            renewed(r#"{"expire_at":"soon"}"#).map(drop),
            published(r#"{"tags":["a"]}"#).map(drop),
            returned("7").map(drop),
            connected(r#"["root"]"#, 7).map(drop),
        ];
        let names = ["user", "b64info", "expire_at", "tags", "result", "result"];
        for (mistake, name) in mistakes.into_iter().zip(names) {
            let told = mistake.expect_err(name).to_string();
            assert!(told.contains(name), "{told}");
        }
    }
}
