//! Token revocations. A user's record stores each revocation as an attribute with a reserved key. Each gateway refuses the
//! revoked tokens.
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::{PositionField, UserChange};

/// Maximum number of revocations of a user. Beyond it, the caller must revoke all of the user's tokens, which needs
/// only one.
pub const REVOCATIONS_MAX: usize = 64;
/// Maximum size of a token id in bytes. It equals the gateway's limit.
pub const TOKEN_ID_BYTES_MAX: usize = 255;

/// Keys of revocations and of positions start with this character.
const RESERVED: char = '\0';
const ISSUED_BEFORE_KEY: &str = "\0made before";

/// The tokens of a user that a revocation applies to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TokenRevocation {
    /// The token with this `jti`.
    Token(Arc<str>),
    /// All tokens issued before this time, in Unix seconds, and all tokens without a time of issue.
    #[serde(rename = "MadeBefore")]
    IssuedBefore(u64),
}

/// The value of the attribute that stores a revocation.
#[derive(Serialize, Deserialize)]
struct RevocationAttribute {
    ttl_ms: u64,
    revoked: TokenRevocation,
}

impl TokenRevocation {
    /// Whether the revocation applies to the token with this id and this time of issue.
    pub fn matches(&self, id: Option<&str>, issued_at: Option<u64>) -> bool {
        match self {
            Self::Token(revoked) => id == Some(&**revoked),
            Self::IssuedBefore(time) => issued_at.is_none_or(|issued_at| issued_at < *time),
        }
    }

    /// The change of the user's record that revokes these tokens for `ttl_ms`.
    pub fn into_change(self, ttl_ms: u64) -> UserChange {
        let key = match &self {
            // An id can be longer than a key.
            Self::Token(id) => format!("{RESERVED}{:032x}", xxh3_128(id.as_bytes())).into(),
            Self::IssuedBefore(_) => ISSUED_BEFORE_KEY.into(),
        };
        let value =
            serde_json::to_vec(&RevocationAttribute { ttl_ms, revoked: self }).unwrap_or_default();
        UserChange::Set { key, value: value.into() }
    }

    /// The tokens that a change revokes, and for how many milliseconds; `None` if it revokes nothing.
    pub fn from_change(change: &UserChange) -> Option<(Self, u64)> {
        let UserChange::Set { key, value } = change else { return None };
        if !is_reserved(key) || PositionField::of(change).is_some() {
            return None;
        }
        let RevocationAttribute { ttl_ms, revoked } = serde_json::from_slice(value).ok()?;
        Some((revoked, ttl_ms))
    }
}

impl UserChange {
    /// Whether the change revokes tokens.
    pub fn is_revocation(&self) -> bool {
        matches!(self, Self::Set { key, .. } if is_reserved(key))
            && PositionField::of(self).is_none()
    }
}

/// Whether a key is reserved. Clients and API callers don't see attributes with such keys.
pub fn is_reserved(key: &str) -> bool {
    key.starts_with(RESERVED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revocation_is_stored_under_a_reserved_key() {
        let long = "x".repeat(TOKEN_ID_BYTES_MAX).into();
        for revoked in [TokenRevocation::Token(long), TokenRevocation::IssuedBefore(1_700_000_000)]
        {
            let change = revoked.clone().into_change(5_000);
            assert_eq!(TokenRevocation::from_change(&change), Some((revoked, 5_000)));
            assert!(change.check().is_err() && change.check_sizes().is_ok(), "{change:?}");
        }
        let attribute = UserChange::Set { key: "token id-1".into(), value: "{}".into() };
        assert_eq!(TokenRevocation::from_change(&attribute), None);
    }

    #[test]
    fn tokens_are_matched_by_id_or_time_of_issue() {
        let (by_id, by_time) =
            (TokenRevocation::Token("a".into()), TokenRevocation::IssuedBefore(100));
        assert!(by_id.matches(Some("a"), Some(500)) && !by_id.matches(Some("b"), Some(5)));
        assert!(!by_id.matches(None, None));
        assert!(by_time.matches(Some("b"), Some(99)) && !by_time.matches(Some("b"), Some(100)));
        assert!(by_time.matches(None, None), "a token without a time of issue is revoked");
    }
}
