//! Keys of the server API, as the operator writes them: texts, which open everything, and tables, which have a name
//! and rights. The API compares what callers send with their hashes.
use std::fmt;

use ring::digest::{SHA256, digest};
use subtle::{ConditionallySelectable as _, ConstantTimeEq as _};
use toml::{Table, Value};

use super::knobs::is_plain;
use super::secret::{MASK, SecretText};
use super::setting::{Raw, Setting, toml_lists};

/// Longest name of a key in bytes. Logs and metrics show it.
const NAME_BYTES_MAX: usize = 64;

orbweb_cores::named_enum! {
    /// Something that a key may be good for.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum ApiRight,
    /// The word for it.
    name {
        /// Send messages to channels and users.
        Publish: "publish",
        /// See channels, users and nodes.
        Read: "read",
        /// Change what users have, end connections, and make nodes leave.
        Manage: "manage",
    }
}

/// The SHA-256 of a key.
pub type KeyHash = [u8; 32];

/// A key as the server API needs it.
#[derive(Clone, PartialEq, Eq)]
pub struct ApiKey {
    /// Its name in logs and metrics; empty if it was written as a text alone.
    pub name: String,
    /// The rights that it gives.
    pub rights: Vec<ApiRight>,
    /// Its hash.
    pub hash: KeyHash,
    /// The key itself, if the operator gave it.
    secret: Option<SecretText>,
}

/// The value of `api.keys`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ApiKeys {
    /// Keys without a name, with all rights.
    pub(super) plain: Vec<SecretText>,
    named: Vec<ApiKey>,
}

impl ApiKey {
    /// A key without a name, which has all rights.
    pub fn unnamed(secret: &SecretText) -> Self {
        let (rights, secret) = (ApiRight::ALL.to_vec(), secret.clone());
        Self { name: String::new(), rights, hash: hash(&secret), secret: Some(secret) }
    }

    /// The key that one of the given texts is.
    pub fn among<T: AsRef<[u8]>>(
        keys: &[Self],
        given: impl IntoIterator<Item = T>,
    ) -> Option<&Self> {
        // Every hash is compared to its end, and with all keys, so that the time taken tells nothing about them.
        let mut found = u64::MAX;
        for given in given {
            let given = digest(&SHA256, given.as_ref());
            for (at, key) in (0..).zip(keys) {
                found.conditional_assign(&at, key.hash.ct_eq(given.as_ref()));
            }
        }
        usize::try_from(found).ok().and_then(|at| keys.get(at))
    }

    /// The same key with one more right.
    pub fn with(mut self, right: ApiRight) -> Self {
        if !self.rights.contains(&right) {
            self.rights.push(right);
        }
        self
    }
}

impl ApiKeys {
    /// Whether there is no key, so that the API is closed.
    pub fn is_empty(&self) -> bool {
        self.plain.is_empty() && self.named.is_empty()
    }

    /// The key for commands on this machine: the first that is there as a text. One with all rights comes before
    /// others.
    pub fn first(&self) -> Option<&SecretText> {
        let can_all = |key: &&ApiKey| ApiRight::ALL.iter().all(|right| key.rights.contains(right));
        let with_all = self.named.iter().filter(can_all).find_map(|key| key.secret.as_ref());
        self.plain.first().or(with_all).or_else(|| self.secrets().next())
    }

    /// All keys that are there as texts.
    pub fn secrets(&self) -> impl Iterator<Item = &SecretText> {
        self.plain.iter().chain(self.named.iter().filter_map(|key| key.secret.as_ref()))
    }

    /// All keys, each with its name and rights.
    pub fn all(&self) -> Vec<ApiKey> {
        self.plain.iter().map(ApiKey::unnamed).chain(self.named.iter().cloned()).collect()
    }

    /// Says which named key is there twice: its rights would depend on which of the two is found.
    pub(super) fn doubled(&self) -> Option<String> {
        let all = self.all();
        let earlier = |at: usize, key: &ApiKey| all.iter().take(at).any(|it| it.hash == key.hash);
        let named = all.iter().enumerate().skip(self.plain.len());
        let (_, twice) = named.into_iter().find(|(at, key)| earlier(*at, key))?;
        let name = &twice.name;
        Some(format!(
            "`api.keys`: the secret of the key `{name}` is there twice: give each key its own, made by `orbweb secret`"
        ))
    }
}

impl From<Vec<SecretText>> for ApiKeys {
    fn from(plain: Vec<SecretText>) -> Self {
        Self { plain, named: Vec::new() }
    }
}

fn hash(secret: &SecretText) -> KeyHash {
    let mut hash = KeyHash::default();
    hash.copy_from_slice(digest(&SHA256, secret.expose().as_bytes()).as_ref());
    hash
}

/// Shows no secret and no hash, because a short secret can be found from its hash.
impl fmt::Debug for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiKey")
            .field("name", &self.name)
            .field("rights", &self.rights)
            .finish_non_exhaustive()
    }
}

/// One part of the list.
enum KeyEntry {
    Plain(SecretText),
    Named(ApiKey),
}

impl Setting for KeyEntry {
    const ALLOWED: &'static str = "a key";

    fn read(raw: Raw<'_>) -> Option<Self> {
        if let Some(text) = raw.text() {
            let secret = SecretText::new(text);
            return is_plain(secret.expose()).then_some(Self::Plain(secret));
        }
        let Raw::Toml(Value::Table(table)) = raw else { return None };
        ApiKey::read(table).ok().map(Self::Named)
    }

    fn show(&self) -> Option<Value> {
        Some(match self {
            Self::Plain(secret) => return secret.show(),
            Self::Named(key) => key.shown(),
        })
    }
}

impl Setting for ApiKeys {
    const ALLOWED: &'static str = "a list of keys";

    fn read(raw: Raw<'_>) -> Option<Self> {
        let mut keys = Self::default();
        for entry in Vec::<KeyEntry>::read(raw)? {
            match entry {
                KeyEntry::Plain(secret) => keys.plain.push(secret),
                KeyEntry::Named(key) => keys.named.push(key),
            }
        }
        Some(keys)
    }

    fn show(&self) -> Option<Value> {
        let plain = self.plain.iter().filter_map(Setting::show);
        Some(Value::Array(plain.chain(self.named.iter().map(ApiKey::shown)).collect()))
    }
}

impl ApiKey {
    /// Reads a table, or says what is wrong with it, without its secret.
    fn read(table: &Table) -> Result<Self, String> {
        let fields = ["name", "rights", "secret", "sha256"];
        if let Some(other) = table.keys().find(|key| !fields.contains(&key.as_str())) {
            return Err(format!("it has no field `{other}`, only `{}`", fields.join("`, `")));
        }
        let text = |field: &str| table.get(field).and_then(Value::as_str);
        let name = text("name").filter(|name| is_name(name)).ok_or_else(|| {
            format!("`name` must be 1 to {NAME_BYTES_MAX} letters, digits, dashes and underscores")
        })?;
        let (hash, secret) = match (table.get("secret"), table.get("sha256")) {
            (Some(secret), None) => {
                let secret = secret.as_str().filter(|secret| is_plain(secret));
                let secret = secret.ok_or("`secret` must be printable characters, none of them a space, a comma, a quote or a bracket")?;
                let secret = SecretText::new(secret);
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
        Ok(Self { name: name.to_owned(), rights: rights(table)?, hash, secret })
    }

    fn shown(&self) -> Value {
        let rights = self.rights.iter().map(|right| right.name().into()).collect();
        let proof = if self.secret.is_some() { "secret" } else { "sha256" };
        let mut table = Table::new();
        table.insert("name".to_owned(), self.name.clone().into());
        table.insert("rights".to_owned(), Value::Array(rights));
        table.insert(proof.to_owned(), MASK.into());
        Value::Table(table)
    }
}

fn is_name(name: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(allowed)
}

fn rights(table: &Table) -> Result<Vec<ApiRight>, String> {
    let right = |value: &Value| {
        ApiRight::ALL.into_iter().find(|right| value.as_str() == Some(right.name()))
    };
    let rights = table.get("rights").and_then(Value::as_array);
    let rights = rights.and_then(|all| all.iter().map(right).collect::<Option<Vec<_>>>());
    rights.filter(|rights| !rights.is_empty()).ok_or_else(|| {
        let words = ApiRight::ALL.map(|right| format!("{:?}", right.name()));
        format!("`rights` must be a list of one or more of {}", words.join(", "))
    })
}

fn from_hex(text: &str) -> Option<KeyHash> {
    let mut hash = KeyHash::default();
    if text.len() != 2 * hash.len() || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
        return None;
    }
    for (at, byte) in hash.iter_mut().enumerate() {
        *byte = u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok()?;
    }
    Some(hash)
}

/// For the message that refuses a list: what is wrong with the first table in it that isn't a key.
pub(super) fn advice(raw: Raw<'_>) -> Option<String> {
    let lists;
    let parts = match raw {
        Raw::Toml(value) => value.as_array()?,
        Raw::Text(text) => {
            lists = toml_lists(text)?;
            &lists
        }
    };
    let tables = parts.iter().enumerate().filter_map(|(at, part)| Some((at, part.as_table()?)));
    let mut wrong = tables.filter_map(|(at, table)| Some((at, table, ApiKey::read(table).err()?)));
    let (at, table, why) = wrong.next()?;
    let name = table.get("name").and_then(Value::as_str).filter(|name| is_name(name));
    let key = name.map_or_else(|| format!("key {}", at + 1), |name| format!("the key `{name}`"));
    Some(format!("{key} is wrong: {why}"))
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
    fn a_hash_stands_for_its_secret() {
        let text = format!(
            r#"["{SECRET}", {{ name = "a", rights = ["read"], secret = "{SECRET}" }},
                {{ name = "b", rights = ["publish", "manage"], sha256 = "{HASH}" }}]"#
        );
        let keys = ApiKeys::read(Raw::Toml(&list(&text))).expect("sound keys");
        let all = keys.all();
        assert!(all.iter().all(|key| key.hash == all[0].hash));
        let rights: Vec<_> = all.iter().map(|key| (key.name.as_str(), key.rights.len())).collect();
        assert_eq!(rights, [("", 3), ("a", 1), ("b", 2)]);
        assert!(keys.doubled().expect("the same secret").contains("key `a`"));
        let shown = format!("{keys:?} {}", keys.show().expect("a list"));
        assert!(!shown.contains(SECRET) && !shown.contains(HASH), "{shown}");
        assert_eq!(ApiKeys::read(Raw::Text(&text.replace('\n', ""))), Some(keys));
    }

    #[test]
    fn commands_use_a_key_that_can_do_all_if_there_is_one() {
        let first = |text: &str| {
            let keys = ApiKeys::read(Raw::Toml(&list(text))).expect("sound keys");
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
    fn a_wrong_key_is_named_with_the_reason() {
        for (entry, said) in [
            (r#"{ rights = ["read"], secret = "s3cret" }"#, "key 2 is wrong: `name` must be"),
            (r#"{ name = "a b", rights = ["read"], secret = "s3cret" }"#, "`name` must be"),
            (r#"{ name = "a", secret = "s3cret" }"#, "the key `a` is wrong: `rights` must be"),
            (r#"{ name = "a", rights = ["write"], secret = "s3cret" }"#, "\"publish\", \"read\""),
            (r#"{ name = "a", rights = ["read"] }"#, "either `secret` or `sha256`"),
            (r#"{ name = "a", rights = ["read"], secret = "s3cret", sha256 = "0" }"#, "either"),
            (r#"{ name = "a", rights = ["read"], sha256 = "s3cret" }"#, "64 hexadecimal digits"),
            (r#"{ name = "a", rights = ["read"], secret = "s3cret 2" }"#, "none of them a space"),
            (r#"{ name = "a", right = ["read"], secret = "s3cret" }"#, "no field `right`"),
        ] {
            let list = list(&format!(r#"["{SECRET}", {entry}]"#));
            assert_eq!(ApiKeys::read(Raw::Toml(&list)), None, "{entry}");
            let why = advice(Raw::Toml(&list)).expect("a reason");
            assert!(why.contains(said) && !why.contains("s3cret"), "{why}");
        }
    }
}
