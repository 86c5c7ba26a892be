//! Recognizes the keys of all versions and editions of Centrifugo.
use super::v5_keys::{is_section, v6_key, v6_option};
use super::{channel_options, pro};

/// Whether any version has a top-level key of this name.
pub(super) fn is_top_level_key(key: &str) -> bool {
    is_section(key)
        || pro::has_top_level_key(key)
        || v6_key(key).is_some()
        || is_option(v6_option(key))
}

/// Whether Centrifugo or Centrifugo PRO has a channel option of this name.
pub(super) fn is_option(name: &str) -> bool {
    channel_options::is_known(name) || pro::option_note(name).is_some()
}
