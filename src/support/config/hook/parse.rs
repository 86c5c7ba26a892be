//! Parses the list of hooks. Errors never contain a secret.
use std::collections::BTreeMap;
use std::time::Duration;

use toml::{Table, Value};
use url::Url;

use super::{Hook, HookList, NAME_BYTES_MAX, is_valid_name};
use crate::secret::SecretString;
use crate::value::{Raw, SettingValue, parse_toml_lists};

/// The default timeout of a hook.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(1);
/// The allowed timeouts. SDKs time out a command after 5 s, unless the application configures a longer timeout.
const TIMEOUT_RANGE: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(50)..=Duration::from_secs(30);
/// Maximum number of headers of each kind per hook.
const HEADERS_MAX: usize = 32;
/// Minimum length of the signing secret, as for other HMAC-SHA256 keys.
const SECRET_BYTES_MIN: usize = 32;
/// All fields of a hook.
const FIELDS: [&str; 11] = [
    "name",
    "url",
    "timeout",
    "on_failure",
    "http_headers",
    "emulated_headers",
    "static_headers",
    "binary_encoding",
    "include_connection_meta",
    "secret",
    "secret_file",
];

/// A hint for a rejected list of hooks. It contains nothing that may be secret.
pub(crate) fn hint(raw: Raw<'_>) -> Option<String> {
    parse_hooks(raw).err()
}

pub(super) fn parse_hooks(raw: Raw<'_>) -> Result<HookList, String> {
    let parsed;
    let entries = match raw {
        Raw::Text(text) if text.trim().is_empty() => return Ok(HookList::default()),
        Raw::Text(text) => {
            parsed = parse_toml_lists(text).ok_or("it isn't a TOML array")?;
            &parsed
        }
        Raw::Toml(Value::Array(entries)) => entries,
        Raw::Toml(_) => return Err("each hook begins with the line [[hooks]]".to_owned()),
    };
    let mut hooks: Vec<Hook> = Vec::new();
    for (number, entry) in (1..).zip(entries) {
        let hook = entry.as_table().ok_or("it isn't a table".to_owned()).and_then(Hook::from_table);
        let hook = hook.map_err(|reason| format!("hook {number}: {reason}"))?;
        if hooks.iter().any(|other| other.name == hook.name) {
            return Err(format!("two hooks have the name {:?}", hook.name));
        }
        hooks.push(hook);
    }
    Ok(HookList(hooks))
}

/// A field's value; `None` if the field is missing.
fn field<T: SettingValue>(table: &Table, name: &str) -> Result<Option<T>, String> {
    let Some(value) = table.get(name) else { return Ok(None) };
    let parsed = T::read(Raw::Toml(value));
    parsed.map(Some).ok_or_else(|| format!("`{name}` must be {}", T::ALLOWED))
}

impl Hook {
    fn from_table(table: &Table) -> Result<Self, String> {
        if let Some(other) = table.keys().find(|key| !FIELDS.contains(&key.as_str())) {
            return Err(format!("it has no field `{other}`, only `{}`", FIELDS.join("`, `")));
        }
        let name = field::<String>(table, "name")?.filter(|name| is_valid_name(name));
        let name = name.ok_or_else(|| {
            format!(
                "`name` must be 1 to {NAME_BYTES_MAX} letters, digits, dots, dashes and underscores"
            )
        })?;
        let hook = Self {
            url: parse_url(field::<String>(table, "url")?.as_deref())?,
            timeout: field(table, "timeout")?.unwrap_or(TIMEOUT_DEFAULT),
            on_failure: field(table, "on_failure")?.unwrap_or_default(),
            http_headers: parse_header_names(table, "http_headers")?,
            emulated_headers: parse_header_names(table, "emulated_headers")?,
            static_headers: parse_static_headers(table)?,
            binary_encoding: field(table, "binary_encoding")?.unwrap_or_default(),
            include_connection_meta: field(table, "include_connection_meta")?.unwrap_or_default(),
            secret: field(table, "secret")?,
            secret_file: field(table, "secret_file")?,
            name,
        };
        if !TIMEOUT_RANGE.contains(&hook.timeout) {
            return Err("`timeout` must be a duration from 50ms to 30s".to_owned());
        }
        if hook.secret.is_some() && hook.secret_file.is_some() {
            return Err("`secret` and `secret_file` are mutually exclusive".to_owned());
        }
        hook.secret.as_ref().map_or(Ok(()), check_secret)?;
        Ok(hook)
    }
}

pub(crate) fn check_secret(secret: &SecretString) -> Result<(), String> {
    let long_enough = secret.expose().len() >= SECRET_BYTES_MIN;
    let invalid = || format!("`secret` must have at least {SECRET_BYTES_MIN} bytes");
    long_enough.then_some(()).ok_or_else(invalid)
}

fn parse_url(raw: Option<&str>) -> Result<String, String> {
    let raw = raw.ok_or("`url` is missing")?;
    let url = Url::parse(raw).ok().filter(|url| {
        matches!(url.scheme(), "http" | "https") && url.has_host() && url.fragment().is_none()
    });
    let url = url.ok_or("`url` must be a URL that begins with http:// or https://")?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err("`url` contains a password: put it into `static_headers`".to_owned());
    }
    Ok(url.into())
}

/// Parses a list of header names and converts them to lowercase.
fn parse_header_names(table: &Table, field_name: &str) -> Result<Vec<String>, String> {
    let names: Vec<String> = field(table, field_name)?.unwrap_or_default();
    if names.len() > HEADERS_MAX {
        return Err(format!("`{field_name}` may have at most {HEADERS_MAX} entries"));
    }
    names.iter().map(|name| parse_header_name(field_name, name)).collect()
}

fn parse_header_name(field: &str, name: &str) -> Result<String, String> {
    let name = name.to_ascii_lowercase();
    let is_token_char = |b: u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b);
    match !name.is_empty() && name.bytes().all(is_token_char) {
        true => Ok(name),
        false => Err(format!("`{field}` has {name:?}, which isn't a valid header name")),
    }
}

fn parse_static_headers(table: &Table) -> Result<BTreeMap<String, SecretString>, String> {
    const NAME: &str = "static_headers";
    let Some(raw) = table.get(NAME) else { return Ok(BTreeMap::new()) };
    let raw = raw.as_table().filter(|raw| raw.len() <= HEADERS_MAX);
    let raw = raw.ok_or_else(|| {
        format!("`{NAME}` must be a table of at most {HEADERS_MAX} names with their values")
    })?;
    let entry = |(name, value): (&String, &Value)| {
        let printable =
            |value: &&str| value.bytes().all(|b| b == b'\t' || (b' '..=b'~').contains(&b));
        let value = value.as_str().filter(printable);
        let value = value.ok_or_else(|| format!("`{NAME}.{name}` must be printable ASCII text"))?;
        Ok((parse_header_name(NAME, name)?, SecretString::new(value)))
    };
    raw.iter().map(entry).collect()
}
