//! Tests for importing client limits and token keys.
use super::*;
use crate::token_key::{Algorithm, TokenPurpose};
use crate::{ClientConfig, ClientLimits, SecretString};

#[test]
fn subscription_token_keys_stay_separate() {
    let (other, file) = (KEY.replace('0', "x"), Files::new());
    let section = |enabled: bool| {
        json!({"client": {
            "token": {"hmac_secret_key": KEY},
            "subscription_token": {"enabled": enabled, "hmac_secret_key": other, "issuer": "x"},
        }})
    };
    let (config, notes) = import_json(&section(true));
    let keys: Vec<_> = config.token.keys.iter().map(|key| (key.algorithm, key.purpose)).collect();
    assert_eq!(keys, [(Algorithm::Hs256, Some(TokenPurpose::Subscribe))]);
    assert_eq!(config.token.keys[0].key.as_ref().map(SecretString::expose), Some(&*other));
    let issuer = find_note(&notes, "client.subscription_token.issuer", "`token.issuer`");
    assert_eq!(issuer, Some(true), "{notes:?}");
    let imported = file.import("config.json", section(false).to_string());
    assert!(!imported.text.contains(&other), "it wasn't in use");
}

#[test]
fn client_limits_are_imported() {
    let (config, notes) = import_json(&json!({"client": {
        "history_max_publication_limit": 100,
        "recovery_max_publication_limit": 5000,
        "queue_max_size": 500_000,
        "expired_close_delay": "25s",
        "expired_sub_close_delay": "10s",
        "connection_limit": 5000,
        "connection_rate_limit": 70,
    }, "shutdown": {"timeout": "20s"}}));
    let ClientLimits { history_max, recovery_max, unread_max, .. } = config.client_limits;
    assert_eq!((history_max, recovery_max, unread_max.0), (100, 5000, 500_000));
    assert_eq!((config.client.connections_max, config.client.connects_per_second), (5000, 70));
    let ClientConfig { expired_close_delay, expired_sub_close_delay, .. } = config.client;
    let times = [expired_close_delay, expired_sub_close_delay, config.drain_timeout];
    assert_eq!(times, [25, 10, 20].map(Duration::from_secs));
    assert!(notes.is_empty(), "{notes:?}");
}
