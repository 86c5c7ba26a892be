//! Secret strings in the configuration. A secret is exposed only to derive a key from it. It is never printed, logged
//! or serialised.
use std::fmt;

use toml::Value;

/// The placeholder that is printed instead of a secret.
pub const MASK: &str = "********";

/// A secret as the operator wrote it. `Debug` and `Display` show [`MASK`].
#[derive(Clone, PartialEq, Eq)]
pub struct SecretString(String);

impl SecretString {
    /// Wraps a secret, trimming surrounding whitespace.
    pub fn new(text: &str) -> Self {
        Self(text.trim().to_owned())
    }

    /// The secret itself: for deriving keys and comparing, never for output.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for SecretString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(MASK)
    }
}

impl fmt::Display for SecretString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(MASK)
    }
}

/// Masks the password and the query values of a URL, because they may be keys. Other strings are returned unchanged.
pub fn masked_url(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else { return text.to_owned() };
    let host_end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let has_port = |host: &str| {
        let port = host.rsplit_once(':').map_or("", |(_, port)| port);
        port.ends_with(']') || port.bytes().all(|byte| byte.is_ascii_digit())
    };
    // A password may contain characters that a URL parser would take as the end of the host.
    let at = rest[..host_end].rfind('@');
    let at = at.or_else(|| rest.rfind('@').filter(|_| !has_port(&rest[..host_end])));
    let (user, rest) = at.map_or(("", rest), |at| rest.split_at(at));
    let user = match user.split_once(':') {
        None if user.is_empty() => String::new(),
        None => MASK.to_owned(),
        Some((name, _)) => format!("{name}:{MASK}"),
    };
    let (location, query) = rest.split_once('?').map_or((rest, None), |(a, b)| (a, Some(b)));
    let masked = |part: &str| match part.split_once('=') {
        None => MASK.to_owned(),
        Some((name, _)) => format!("{name}={MASK}"),
    };
    let query = query.map(|query| query.split('&').map(masked).collect::<Vec<_>>().join("&"));
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    format!("{scheme}://{user}{location}{query}")
}

/// Applies [`masked_url`] to every string in a value.
pub fn masked(value: &Value) -> Value {
    match value {
        Value::String(text) => masked_url(text).into(),
        Value::Array(list) => list.iter().map(masked).collect::<Vec<_>>().into(),
        Value::Table(table) => {
            Value::Table(table.iter().map(|(key, value)| (key.clone(), masked(value))).collect())
        }
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_secrets_in_a_url_are_masked() {
        for (url, displayed) in [
            ("https://a.example:8443/v1/traces", "https://a.example:8443/v1/traces"),
            ("http://[::1]:80/@x", "http://[::1]:80/@x"),
            ("https://bob:pa:ss@a.example/v1", "https://bob:********@a.example/v1"),
            ("https://bob:pa/s@s?@a.example/v1", "https://bob:********@a.example/v1"),
            ("https://token@a.example", "https://********@a.example"),
            ("https://a.example/v1?key=abc&x", "https://a.example/v1?key=********&********"),
            ("no url: a@b?c=d", "no url: a@b?c=d"),
        ] {
            assert_eq!(masked_url(url), displayed);
            assert_eq!(masked_url(displayed), displayed);
        }
    }

    #[test]
    fn a_secret_is_masked_in_debug_and_display() {
        let secret = SecretString::new(" hunter2-hunter2\n");
        assert_eq!(secret.expose(), "hunter2-hunter2");
        assert_eq!(
            format!("{secret} {secret:?} {:?}", Some(&secret)),
            "******** ******** Some(********)"
        );
    }
}
