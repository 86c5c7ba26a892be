//! The attributes of a user that clients may read or write.

/// A list of attribute keys. An entry that ends with `*` matches all keys with that prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AttributeKeys(Vec<String>);

impl AttributeKeys {
    /// Uses the entries of a setting.
    pub fn new(entries: &[String]) -> Self {
        Self(entries.to_vec())
    }

    /// The entries that match every key.
    pub(super) fn all() -> Vec<String> {
        vec!["*".to_owned()]
    }

    /// The entries that match the keys which are meant for pages. All other keys are the backend's.
    pub(super) fn of_pages() -> Vec<String> {
        vec!["page:*".to_owned()]
    }

    /// Whether each entry is a key, or a prefix followed by one `*`.
    pub(super) fn are_valid(entries: &[String]) -> bool {
        entries.iter().all(|it| !it.is_empty() && !it.strip_suffix('*').unwrap_or(it).contains('*'))
    }

    /// Whether an entry matches the key.
    pub fn contains(&self, key: &str) -> bool {
        self.0.iter().any(|entry| match entry.strip_suffix('*') {
            Some(prefix) => key.starts_with(prefix),
            None => entry == key,
        })
    }
}

impl Default for AttributeKeys {
    fn default() -> Self {
        Self(Self::all())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_final_star_is_a_wildcard() {
        let entries = ["theme", "draft:*"].map(str::to_owned);
        let keys = AttributeKeys::new(&entries);
        let matches =
            ["theme", "themes", "draft:", "draft:1", "plan"].map(|key| keys.contains(key));
        assert_eq!(matches, [true, false, true, true, false]);
        assert!(AttributeKeys::are_valid(&entries));
        for entry in ["", "*_id", "a**"] {
            assert!(!AttributeKeys::are_valid(&[entry.to_owned()]), "{entry:?}");
        }
    }
}
