//! Tests for Centrifugo's names in an Orbweb configuration: they are accepted where the meaning is the same.
use super::*;
use crate::permissions::Grantees;

#[test]
fn settings_are_accepted_under_both_names() {
    let config = file("[client]\nchannel_limit = 200\nuser_connection_limit = 3")
        .env("ORBWEB_CLIENT_STALE_CLOSE_DELAY", "30s")
        .env("ORBWEB_NAMESPACES_CHAT_FORCE_RECOVERY", "true")
        .env("ORBWEB_NAMESPACES_CHAT_HISTORY_SIZE", "9")
        .env("ORBWEB_NAMESPACES_CHAT_HISTORY_TTL", "1m")
        .config();
    assert_eq!((config.client_limits.channels_max, config.per_user.connections_max), (200, 3));
    assert_eq!(config.client.auth_timeout, Duration::from_secs(30));
    assert!(config.channels.namespaces["chat"].recovery);
    assert!(matches!(config.origin("client.channels_max"), SettingOrigin::File(_)));
}

#[test]
fn both_names_of_a_setting_in_one_layer_are_an_error() {
    let error = file("[client]\nchannel_limit = 200\nchannels_max = 100").error();
    let expected =
        "`client.channel_limit` and `client.channels_max` are two names of the same setting";
    assert!(error.starts_with(expected), "{error}");
    let later = file("[client]\nchannel_limit = 200").env("ORBWEB_CLIENT_CHANNELS_MAX", "100");
    assert_eq!(later.config().client_limits.channels_max, 100, "a variable overrides the file");
    let invalid = file("[client]\nchannel_limit = 1").error();
    assert!(
        invalid.starts_with("`client.channel_limit` is 1 (file FILE), but must be"),
        "{invalid}"
    );
}

#[test]
fn permissions_have_centrifugo_names() {
    let text = "[channels]\nallow_publish_for_client = true\nallow_publish_for_anonymous = true\n\
                allow_user_limited_channels = true";
    let rights = file(text).config().channels.without_namespace.rights;
    let publish = Grantees { clients: true, subscribers: false, anonymous: true };
    assert_eq!((rights.publish, rights.named_users), (publish, true));
    let missing = file("[channels]\nallow_history_for_client = true").error();
    assert_eq!(missing, "`channels.allow_history_for_client` needs `channels.history_size`");
}

#[test]
fn options_with_a_different_meaning_are_rejected() {
    let error = file("[namespaces.chat]\nallow_recovery = true").error();
    assert!(error.contains("`orbweb config import` translates"), "{error}");
}

#[test]
fn ineffective_permissions_cause_warnings() {
    let warnings = |text: &str| file(&format!("[channels]\n{text}")).config().warnings();
    let alone = warnings("allow_publish_for_anonymous = true");
    assert!(alone.iter().any(|warning| warning.contains("has no effect on its own")), "{alone:?}");
    let twice = warnings("allow_subscribe = true\nallow_subscribe_for_client = true");
    assert!(twice.iter().any(|warning| warning.contains("grants more")), "{twice:?}");
}

#[test]
fn delta_requires_disconnecting_slow_consumers() {
    let with = |slow: &str| file(&format!("[channels]\ndelta = true\nslow_reader = \"{slow}\""));
    assert!(with("disconnect").config().channels.without_namespace.delta);
    for slow in ["latest", "drop_oldest"] {
        let error = with(slow).error();
        assert!(error.starts_with("`channels.delta` needs `channels.slow_reader"), "{error}");
    }
}
