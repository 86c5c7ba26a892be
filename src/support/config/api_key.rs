//! API keys in the configuration: plain strings, which have all rights, and tables, which have a name and a list of
//! rights. The API authenticates callers by comparing hashes.
use std::fmt;

use ring::digest::{SHA256, digest};
use subtle::{ConditionallySelectable as _, ConstantTimeEq as _};
use toml::{Table, Value};

use super::secret::{MASK, SecretString};
use super::value::{Raw, SettingValue, parse_toml_lists};

/// Maximum length of a key's name in bytes. The name appears in logs and metrics.
const NAME_BYTES_MAX: usize = 64;
/// Minimum length of an API key: it grants full access, and guesses aren't rate-limited.
const API_KEY_BYTES_MIN: usize = 16;
/// Describes a valid API key.
pub(super) const API_KEY_ALLOWED: &str = "a key of at least 16 printable characters, none of them a space, a comma, a quote or a bracket";
/// Describes a valid list of API keys.
pub(super) const API_KEYS_ALLOWED: &str = "a list of strings of at least 16 printable characters each, none of them a comma, a quote or a bracket, or of tables with `name`, `rights`, and `secret` or `sha256`";

orbweb_protocol::named_enum! {
    /// A permission that an API key can have: an entry of its `rights`.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum ApiRight,
    /// The right's name in the configuration.
    name {
        /// Send messages to channels and users.
        Publish: "publish",
        /// Inspect channels, users and nodes.
        Read: "read",
        /// Modify user data, close connections, and drain nodes.
        Manage: "manage",
    }
}

/// The SHA-256 hash of a key.
pub type KeyHash = [u8; 32];

/// A key for the server API.
#[derive(Clone, PartialEq, Eq)]
pub struct ApiKey {
    /// The name in logs and metrics; empty if the key was configured as a plain string.
    pub name: String,
    /// The rights that the key grants.
    pub rights: Vec<ApiRight>,
    /// A caller's key is hashed, and compared with this.
    pub hash: KeyHash,
    /// The key itself, unless only its hash is configured.
    secret: Option<SecretString>,
}

/// The value of `api.keys`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ApiKeys {
    /// Unnamed keys, which have all rights.
    pub(super) unnamed: Vec<SecretString>,
    named: Vec<ApiKey>,
}

impl ApiKey {
    /// Creates an unnamed key, which has all rights.
    pub fn unnamed(secret: &SecretString) -> Self {
        let (rights, secret) = (ApiRight::ALL.to_vec(), secret.clone());
        Self { name: String::new(), rights, hash: hash(&secret), secret: Some(secret) }
    }

    /// Finds the key that matches one of the candidates.
    pub fn find_match<T: AsRef<[u8]>>(
        keys: &[Self],
        candidate: impl IntoIterator<Item = T>,
    ) -> Option<&Self> {
        // Compare every hash in full and against all keys, so that timing leaks nothing about them.
        let mut found = u64::MAX;
        for candidate in candidate {
            let candidate = digest(&SHA256, candidate.as_ref());
            for (index, key) in (0..).zip(keys) {
                found.conditional_assign(&index, key.hash.ct_eq(candidate.as_ref()));
            }
        }
        usize::try_from(found).ok().and_then(|index| keys.get(index))
    }

    /// Adds a right to the key.
    pub fn with_right(mut self, right: ApiRight) -> Self {
        if !self.rights.contains(&right) {
            self.rights.push(right);
        }
        self
    }
}

impl ApiKeys {
    /// Whether there is no key, which disables the API.
    pub fn is_empty(&self) -> bool {
        self.unnamed.is_empty() && self.named.is_empty()
    }

    /// The key for local CLI commands: the first whose secret is configured. Keys with all rights take precedence.
    pub fn first(&self) -> Option<&SecretString> {
        let has_all_rights =
            |key: &&ApiKey| ApiRight::ALL.iter().all(|right| key.rights.contains(right));
        let with_all_rights =
            self.named.iter().filter(has_all_rights).find_map(|key| key.secret.as_ref());
        self.unnamed.first().or(with_all_rights).or_else(|| self.secrets().next())
    }

    /// The secrets of all keys, except those configured as a hash.
    pub fn secrets(&self) -> impl Iterator<Item = &SecretString> {
        self.unnamed.iter().chain(self.named.iter().filter_map(|key| key.secret.as_ref()))
    }

    /// All keys, each with its name and rights.
    pub fn all(&self) -> Vec<ApiKey> {
        self.unnamed.iter().map(ApiKey::unnamed).chain(self.named.iter().cloned()).collect()
    }

    /// Reports a named key whose secret is a duplicate: its rights would depend on which entry matches.
    pub(super) fn duplicate_error(&self) -> Option<String> {
        let all = self.all();
        let earlier =
            |index: usize, key: &ApiKey| all.iter().take(index).any(|it| it.hash == key.hash);
        let named = all.iter().enumerate().skip(self.unnamed.len());
        let (_, duplicate) = named.into_iter().find(|(index, key)| earlier(*index, key))?;
        let name = &duplicate.name;
        Some(format!(
            "`api.keys`: the secret of the key `{name}` is a duplicate: give each key its own, generated by `orbweb secret`"
        ))
    }
}

impl From<Vec<SecretString>> for ApiKeys {
    fn from(unnamed: Vec<SecretString>) -> Self {
        Self { unnamed, named: Vec::new() }
    }
}

fn hash(secret: &SecretString) -> KeyHash {
    let mut hash = KeyHash::default();
    hash.copy_from_slice(digest(&SHA256, secret.expose().as_bytes()).as_ref());
    hash
}

/// Omits the secret and the hash, because a short secret can be brute-forced from its hash.
impl fmt::Debug for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiKey")
            .field("name", &self.name)
            .field("rights", &self.rights)
            .finish_non_exhaustive()
    }
}

/// One entry of `api.keys`.
enum KeyEntry {
    Unnamed(SecretString),
    Named(ApiKey),
}

impl SettingValue for KeyEntry {
    const ALLOWED: &'static str = "a key";

    fn read(raw: Raw<'_>) -> Option<Self> {
        if let Some(text) = raw.text() {
            let secret = SecretString::new(text);
            return has_only_key_chars(secret.expose()).then_some(Self::Unnamed(secret));
        }
        let Raw::Toml(Value::Table(table)) = raw else { return None };
        ApiKey::from_table(table).ok().map(Self::Named)
    }

    fn show(&self) -> Option<Value> {
        Some(match self {
            Self::Unnamed(secret) => return secret.show(),
            Self::Named(key) => key.to_masked_toml(),
        })
    }
}

impl SettingValue for ApiKeys {
    const ALLOWED: &'static str = "a list of keys";

    fn read(raw: Raw<'_>) -> Option<Self> {
        let mut keys = Self::default();
        for entry in Vec::<KeyEntry>::read(raw)? {
            match entry {
                KeyEntry::Unnamed(secret) => keys.unnamed.push(secret),
                KeyEntry::Named(key) => keys.named.push(key),
            }
        }
        Some(keys)
    }

    fn show(&self) -> Option<Value> {
        let unnamed = self.unnamed.iter().filter_map(SettingValue::show);
        Some(Value::Array(unnamed.chain(self.named.iter().map(ApiKey::to_masked_toml)).collect()))
    }
}

impl ApiKey {
    /// Parses a table. The error never contains the secret.
    fn from_table(table: &Table) -> Result<Self, String> {
        let fields = ["name", "rights", "secret", "sha256"];
        if let Some(other) = table.keys().find(|key| !fields.contains(&key.as_str())) {
            return Err(format!("it has no field `{other}`, only `{}`", fields.join("`, `")));
        }
        let text = |field: &str| table.get(field).and_then(Value::as_str);
        let name = text("name").filter(|name| is_valid_name(name)).ok_or_else(|| {
            format!("`name` must be 1 to {NAME_BYTES_MAX} letters, digits, dashes and underscores")
        })?;
        let (hash, secret) = match (table.get("secret"), table.get("sha256")) {
            (Some(secret), None) => {
                let secret = secret.as_str().filter(|secret| has_only_key_chars(secret));
                let secret = secret.ok_or("`secret` must be printable characters, none of them a space, a comma, a quote or a bracket")?;
                let secret = SecretString::new(secret);
                (hash(&secret), Some(secret))
            }
            (None, Some(hash)) => {
                let hash = hash.as_str().and_then(from_hex);
                (
                    hash.ok_or(
                        "`sha256` must be the 64 hexadecimal digits that `sha256sum` prints",
                    )?,
                    None,
                )
            }
            _ => return Err("it needs either `secret` or `sha256`".to_owned()),
        };
        Ok(Self { name: name.to_owned(), rights: parse_rights(table)?, hash, secret })
    }

    fn to_masked_toml(&self) -> Value {
        let rights = self.rights.iter().map(|right| right.name().into()).collect();
        let secret_field = if self.secret.is_some() { "secret" } else { "sha256" };
        let mut table = Table::new();
        table.insert("name".to_owned(), self.name.clone().into());
        table.insert("rights".to_owned(), Value::Array(rights));
        table.insert(secret_field.to_owned(), MASK.into());
        Value::Table(table)
    }
}

fn is_valid_name(name: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(allowed)
}

fn parse_rights(table: &Table) -> Result<Vec<ApiRight>, String> {
    let right = |value: &Value| {
        ApiRight::ALL.into_iter().find(|right| value.as_str() == Some(right.name()))
    };
    let rights = table.get("rights").and_then(Value::as_array);
    let rights = rights.and_then(|all| all.iter().map(right).collect::<Option<Vec<_>>>());
    rights.filter(|rights| !rights.is_empty()).ok_or_else(|| {
        let names = ApiRight::ALL.map(|right| format!("{:?}", right.name()));
        format!("`rights` must be a list of one or more of {}", names.join(", "))
    })
}

fn from_hex(text: &str) -> Option<KeyHash> {
    let mut hash = KeyHash::default();
    if text.len() != 2 * hash.len() || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
        return None;
    }
    for (index, byte) in hash.iter_mut().enumerate() {
        *byte = u8::from_str_radix(text.get(2 * index..2 * index + 2)?, 16).ok()?;
    }
    Some(hash)
}

/// A hint for a rejected list: what is wrong with its first invalid table.
pub(super) fn hint(raw: Raw<'_>) -> Option<String> {
    let lists;
    let parts = match raw {
        Raw::Toml(value) => value.as_array()?,
        Raw::Text(text) => {
            lists = parse_toml_lists(text)?;
            &lists
        }
    };
    let tables =
        parts.iter().enumerate().filter_map(|(index, part)| Some((index, part.as_table()?)));
    let mut invalid =
        tables.filter_map(|(index, table)| Some((index, table, ApiKey::from_table(table).err()?)));
    let (index, table, reason) = invalid.next()?;
    let name = table.get("name").and_then(Value::as_str).filter(|name| is_valid_name(name));
    let key = name.map_or_else(|| format!("key {}", index + 1), |name| format!("the key `{name}`"));
    Some(format!("{key} is invalid: {reason}"))
}

pub(super) fn is_api_key(key: &str) -> bool {
    key.len() >= API_KEY_BYTES_MIN && has_only_key_chars(key)
}

/// Whether a key is free of list separators and quotes. This keeps a malformed list from being parsed as one key.
fn has_only_key_chars(key: &str) -> bool {
    let is_key_char =
        |b: u8| b.is_ascii_graphic() && !matches!(b, b',' | b'"' | b'\'' | b'[' | b']');
    !key.is_empty() && key.bytes().all(is_key_char)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef";
    /// The output of `printf %s 0123456789abcdef | sha256sum`.
    const HASH: &str = "9f9f5111f7b27a781f1f1ddde5ebc2dd2b796bfc7365c9c28b548e564176929f";

    fn list(text: &str) -> Value {
        let mut table: Table = format!("keys = {text}").parse().expect("TOML");
        table.remove("keys").expect("the list")
    }

    #[test]
    fn a_hash_is_equivalent_to_its_secret() {
        let text = format!(
            r#"["{SECRET}", {{ name = "a", rights = ["read"], secret = "{SECRET}" }},
                {{ name = "b", rights = ["publish", "manage"], sha256 = "{HASH}" }}]"#
        );
        let keys = ApiKeys::read(Raw::Toml(&list(&text))).expect("valid keys");
        let all = keys.all();
        assert!(all.iter().all(|key| key.hash == all[0].hash));
        let rights: Vec<_> = all.iter().map(|key| (key.name.as_str(), key.rights.len())).collect();
        assert_eq!(rights, [("", 3), ("a", 1), ("b", 2)]);
        assert!(keys.duplicate_error().expect("the same secret").contains("key `a`"));
        let displayed = format!("{keys:?} {}", keys.show().expect("a list"));
        assert!(!displayed.contains(SECRET) && !displayed.contains(HASH), "{displayed}");
        assert_eq!(ApiKeys::read(Raw::Text(&text.replace('\n', ""))), Some(keys));
    }

    #[test]
    fn the_cli_prefers_a_key_with_all_rights() {
        let first = |text: &str| {
            let keys = ApiKeys::read(Raw::Toml(&list(text))).expect("valid keys");
            keys.first().map(|key| key.expose().to_owned())
        };
        let (read, hashed) = (
            r#"{ name = "a", rights = ["read"], secret = "reads" }"#,
            format!(r#"{{ name = "h", rights = ["read"], sha256 = "{HASH}" }}"#),
        );
        let all = r#"{ name = "b", rights = ["manage", "read", "publish"], secret = "all" }"#;
        assert_eq!(first(&format!("[{read}, {all}]")).as_deref(), Some("all"));
        assert_eq!(first(&format!("[{hashed}, {read}]")).as_deref(), Some("reads"));
        assert_eq!(first(&format!("[{hashed}]")), None);
    }

    #[test]
    fn an_invalid_key_is_reported_with_the_reason() {
        for (entry, expected) in [
            (r#"{ rights = ["read"], secret = "s3cret" }"#, "key 2 is invalid: `name` must be"),
            (r#"{ name = "a b", rights = ["read"], secret = "s3cret" }"#, "`name` must be"),
            (r#"{ name = "a", secret = "s3cret" }"#, "the key `a` is invalid: `rights` must be"),
            (r#"{ name = "a", rights = ["write"], secret = "s3cret" }"#, "\"publish\", \"read\""),
            (r#"{ name = "a", rights = ["read"] }"#, "either `secret` or `sha256`"),
            (r#"{ name = "a", rights = ["read"], secret = "s3cret", sha256 = "0" }"#, "either"),
            (r#"{ name = "a", rights = ["read"], sha256 = "s3cret" }"#, "64 hexadecimal digits"),
            (r#"{ name = "a", rights = ["read"], secret = "s3cret 2" }"#, "none of them a space"),
            (r#"{ name = "a", right = ["read"], secret = "s3cret" }"#, "no field `right`"),
        ] {
            let list = list(&format!(r#"["{SECRET}", {entry}]"#));
            assert_eq!(ApiKeys::read(Raw::Toml(&list)), None, "{entry}");
            let reason = hint(Raw::Toml(&list)).expect("a reason");
            assert!(reason.contains(expected) && !reason.contains("s3cret"), "{reason}");
        }
    }
}
