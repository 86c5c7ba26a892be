//! Private channels: their names have a prefix, and clients need a subscription token for them.
use super::channels::PRIVATE_PREFIX_DEFAULT;
use super::permissions::Permissions;
use super::{Channels, Config, Namespace};

impl Config {
    /// The name prefix of private channels, if there is one. Applications migrating from Centrifugo rely on its default
    /// prefix, so that applies unless one is set. In development mode, there is no default prefix.
    pub fn private_prefix(&self) -> Option<&str> {
        let default = (!self.dev).then_some(PRIVATE_PREFIX_DEFAULT);
        self.token.private_prefix.as_deref().or(default).filter(|prefix| !prefix.is_empty())
    }

    /// Warns that the default prefix applies, although the options would let clients subscribe without a token.
    pub(super) fn prefix_warning(&self) -> Option<String> {
        let Channels { without_namespace: plain, namespaces, .. } = &self.channels;
        let relevant = !self.dev
            && (allows_subscribe_without_token(plain)
                || namespaces.values().any(allows_subscribe_without_token));
        (relevant && self.token.private_prefix.is_none()).then(|| {
            format!(
                "`token.private_prefix` isn't set, so clients need a subscription token for each channel whose name begins with {PRIVATE_PREFIX_DEFAULT:?}: set it to {PRIVATE_PREFIX_DEFAULT:?} to confirm this, or to \"\" to let the other options decide"
            )
        })
    }
}

/// Whether clients may subscribe to a channel with these options without a token.
fn allows_subscribe_without_token(options: &Namespace) -> bool {
    let Permissions { subscribe, named_users, .. } = options.rights;
    let hook = options.subscribe_hook.get().is_some();
    options.allow_subscribe || subscribe.clients || named_users || hook
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_prefix_applies_unless_one_is_set() {
        let open = "[channels]\nallow_subscribe = true\n";
        for (text, prefix, warned) in [
            (open.to_owned(), Some("$"), true),
            ("[namespaces.a]\nallow_user_limited_channels = true".to_owned(), Some("$"), true),
            ("[channels]\nallow_publish = true".to_owned(), Some("$"), false),
            (format!("{open}[token]\nprivate_prefix = \"$\""), Some("$"), false),
            (format!("{open}[token]\nprivate_prefix = \"!\""), Some("!"), false),
            (format!("{open}[token]\nprivate_prefix = \"\""), None, false),
            (format!("dev = true\n{open}"), None, false),
        ] {
            let config = Config::from_toml(&text).expect("valid");
            assert_eq!(config.private_prefix(), prefix, "{text}");
            assert_eq!(config.channels.private_prefix, prefix.unwrap_or_default(), "{text}");
            assert_eq!(config.prefix_warning().is_some(), warned, "{text}");
        }
    }
}
