//! Versions of publications: a caller of the server API numbers the states that it publishes, and one that is late
//! doesn't follow a newer one. The cluster keeps a version as an idempotency key that nobody else can use. So it has
//! the same copies and the same way through the death of an owner or a split, and nodes that speak version 1 of the
//! frames hold copies of it, too.
use std::sync::Arc;

/// Keys of versions begin with this character. It also ends the epoch.
const RESERVED: char = '\0';
/// Digits of the highest number.
const DIGITS: usize = 20;

/// Whether a key stands for a version.
pub fn is_version(key: &str) -> bool {
    key.starts_with(RESERVED)
}

/// Whether a text can be an epoch of versions, or an idempotency key.
pub fn is_allowed(text: &str) -> bool {
    !text.contains(RESERVED)
}

/// The key for a version. Versions are only compared within one `epoch`, which must be [allowed](is_allowed).
pub fn version_key(epoch: &str, number: u64) -> Arc<str> {
    format!("{RESERVED}{epoch}{RESERVED}{number:0DIGITS$}").into()
}

/// The beginning that the keys of all versions of an epoch share; `None` if the key stands for no version.
pub fn epoch_prefix(key: &str) -> Option<&str> {
    let end = key.len().checked_sub(DIGITS).filter(|_| is_version(key))?;
    key.get(..end)
}

/// The highest key that stands for the same as this one: for a version, that of the last one in its epoch.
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
