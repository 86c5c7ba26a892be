//! Versions of publications. A caller of the server API numbers the states that it publishes, so that a stale state is
//! never published after a newer one. The cluster stores a version as a reserved idempotency key. So a version is
//! replicated like such a key and survives an owner's failure or a network partition in the same way. Nodes that speak
//! version 1 of the frames replicate it, too.
use std::sync::Arc;

/// The first character of a version key. It also terminates the epoch in the key.
const RESERVED: char = '\0';
/// The number of decimal digits of the largest version.
const DIGITS: usize = 20;

/// Whether a key encodes a version.
pub fn is_version(key: &str) -> bool {
    key.starts_with(RESERVED)
}

/// Whether a string is allowed as a version epoch or as an idempotency key.
pub fn is_allowed(text: &str) -> bool {
    !text.contains(RESERVED)
}

/// Encodes a version as a key. Versions are only compared within one `epoch`, which must be [allowed](is_allowed).
pub fn version_key(epoch: &str, number: u64) -> Arc<str> {
    format!("{RESERVED}{epoch}{RESERVED}{number:0DIGITS$}").into()
}

/// The prefix that all version keys of this key's epoch share; `None` if it isn't a version key.
pub fn epoch_prefix(key: &str) -> Option<&str> {
    let end = key.len().checked_sub(DIGITS).filter(|_| is_version(key))?;
    key.get(..end)
}

/// The largest key that makes this one a duplicate. For a version, that is the largest version of its epoch. For an
/// ordinary idempotency key, it is the key itself.
pub fn max_equivalent_key(key: &Arc<str>) -> Arc<str> {
    let last = epoch_prefix(key).map(|epoch| format!("{epoch}{:0DIGITS$}", u64::MAX).into());
    last.unwrap_or_else(|| key.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_by_version_and_epochs_do_not_overlap() {
        let versions =
            [0, 9, 10, u64::from(u32::MAX), u64::MAX].map(|number| version_key("a", number));
        assert!(versions.is_sorted());
        assert!(versions.iter().all(|key| max_equivalent_key(key) == versions[4]));
        for other in ["", "a1", "b"] {
            let other = version_key(other, 5);
            assert!(!(&versions[0]..=&versions[4]).contains(&&other), "{other:?}");
        }
        assert_eq!(&*max_equivalent_key(&"order-7".into()), "order-7");
        assert!(is_version(&versions[0]) && !is_version("order-7") && !is_allowed("a\0b"));
    }
}
