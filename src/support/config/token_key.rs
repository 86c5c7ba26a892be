//! Token keys in addition to `token.hmac_secret`, each configured with its algorithm. The gateway turns them into
//! verification keys.
use std::path::PathBuf;

use toml::{Table, Value};

use super::secret::{MASK, SecretString};
use super::value::{Raw, SettingValue};

/// Maximum length of a key id in bytes. Ids are names or hashes.
pub const KEY_ID_BYTES_MAX: usize = 256;

orbweb_protocol::named_enum! {
    /// A token signing algorithm, as named in RFC 7518 and RFC 8037.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[expect(missing_docs, reason = "the names are self-explanatory")]
    pub enum Algorithm,
    /// The name in a token's header.
    name {
        Hs256: "HS256", Hs384: "HS384", Hs512: "HS512",
        Rs256: "RS256", Rs384: "RS384", Rs512: "RS512",
        Ps256: "PS256", Ps384: "PS384", Ps512: "PS512",
        Es256: "ES256", Es384: "ES384", Es512: "ES512",
        EdDsa: "EdDSA",
    }
}

impl Algorithm {
    /// Whether the algorithm uses a shared secret instead of a key pair.
    pub fn is_symmetric(self) -> bool {
        matches!(self, Self::Hs256 | Self::Hs384 | Self::Hs512)
    }

    /// Looks up an algorithm by name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|algorithm| algorithm.name() == name)
    }
}

/// One entry of `token.keys`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TokenKey {
    /// The only algorithm that the key is valid for.
    pub algorithm: Algorithm,
    /// The key: a secret for the HS algorithms, otherwise a public key in PEM.
    pub key: Option<SecretString>,
    /// A file that contains the key.
    pub file: Option<PathBuf>,
    /// The `kid` of the tokens that the key verifies; `None` = any.
    pub id: Option<String>,
    /// The only kind of token that the key is valid for; `None` = both kinds.
    pub purpose: Option<TokenPurpose>,
}

/// Restricts a key to one kind of token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TokenPurpose {
    /// Subscription tokens: a backend with this key can't authorize connections.
    Subscribe,
}

impl TokenPurpose {
    /// The value in the configuration.
    pub const SUBSCRIBE: &str = "subscribe";
}

impl SettingValue for TokenKey {
    const ALLOWED: &'static str = "a list of keys: each a table with `algorithm` and either `key` or `file`, `id` if tokens name it, and `purpose = \"subscribe\"` if it signs only subscription tokens, or a plain string, which is a secret for HS256";
    const HAS_SPACES: bool = true;

    fn read(raw: Raw<'_>) -> Option<Self> {
        if let Some(text) = raw.text() {
            let (algorithm, key) = (Algorithm::Hs256, Some(SecretString::new(text)));
            return Some(Self { algorithm, key, file: None, id: None, purpose: None });
        }
        let Raw::Toml(Value::Table(table)) = raw else {
            return None;
        };
        let names = ["algorithm", "key", "file", "id", "purpose"];
        if table.keys().any(|key| !names.contains(&key.as_str())) {
            return None;
        }
        let text = |name: &str| match table.get(name) {
            None => Some(None),
            Some(value) => value.as_str().filter(|text| !text.trim().is_empty()).map(Some),
        };
        let (key, file, id) = (text("key")?, text("file")?, text("id")?);
        if key.is_some() == file.is_some() || id.is_some_and(|id| id.len() > KEY_ID_BYTES_MAX) {
            return None;
        }
        Some(Self {
            algorithm: Algorithm::from_name(text("algorithm")??)?,
            key: key.map(SecretString::new),
            file: file.map(PathBuf::from),
            id: id.map(str::to_owned),
            purpose: match text("purpose")? {
                None => None,
                Some(TokenPurpose::SUBSCRIBE) => Some(TokenPurpose::Subscribe),
                Some(_) => return None,
            },
        })
    }

    fn show(&self) -> Option<Value> {
        let mut table = Table::new();
        let mut set = |name: &str, value: String| table.insert(name.to_owned(), value.into());
        set("algorithm", self.algorithm.name().to_owned());
        match &self.file {
            Some(file) => set("file", file.display().to_string()),
            None => set("key", MASK.to_owned()),
        };
        if let Some(id) = &self.id {
            set("id", id.clone());
        }
        if self.purpose == Some(TokenPurpose::Subscribe) {
            set("purpose", TokenPurpose::SUBSCRIBE.to_owned());
        }
        Some(Value::Table(table))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(entry: &str) -> Option<TokenKey> {
        let table: Table = format!("key = {entry}").parse().expect("TOML");
        TokenKey::read(Raw::Toml(&table["key"]))
    }

    #[test]
    fn a_key_has_an_algorithm_and_one_source() {
        let key = read(r#"{ algorithm = "ES256", file = "/k.pub", id = "a" }"#).expect("a key");
        assert_eq!((key.algorithm, key.id.as_deref()), (Algorithm::Es256, Some("a")));
        assert_eq!(read("\"secret\"").map(|key| key.algorithm), Some(Algorithm::Hs256));
        for invalid in [
            r#"{ file = "/k.pub" }"#,
            r#"{ algorithm = "none", key = "k" }"#,
            r#"{ algorithm = "RS256" }"#,
            r#"{ algorithm = "RS256", key = "k", file = "/k.pub" }"#,
            r#"{ algorithm = "RS256", file = "/k.pub", kid = "a" }"#,
            r#"{ algorithm = "RS256", file = "/k.pub", purpose = "connect" }"#,
            "7",
        ] {
            assert_eq!(read(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn a_key_is_shown_without_its_secret() {
        let key = r#"{ algorithm = "HS512", key = "hunter2", purpose = "subscribe" }"#;
        let displayed = read(key).expect("a key").show().expect("a table").to_string();
        assert!(displayed.contains("HS512") && !displayed.contains("hunter2"), "{displayed}");
        assert!(displayed.contains("purpose = \"subscribe\""), "{displayed}");
    }
}
