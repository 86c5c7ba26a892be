//! Tests for environment variables.
use super::*;

#[test]
fn the_environment_may_name_the_file() {
    let named = file("copies = 3");
    let path = named.path();
    let config = Sources::default().env("ORBWEB_CONFIG", path.to_str().expect("UTF-8")).config();
    assert_eq!(config.copies, 3);
}

#[test]
fn empty_and_unrelated_variables_are_ignored() {
    let config = Sources::default()
        .env("ORBWEB_SECRET", " ")
        .env("ORBWEB_PORT", "tcp://10.0.0.1:8000")
        .env("ORBWEB_SERVICE_HOST", "10.0.0.1")
        .config();
    assert_eq!(config.secret, None);
}

#[test]
fn variables_set_options_of_namespaces() {
    let sources = file("[namespaces.Live-Chat]\nrecovery = false")
        .env("ORBWEB_NAMESPACES_LIVE_CHAT_PRESENCE", "true")
        .env("ORBWEB_NAMESPACES_NEWS_ALLOW_SUBSCRIBE", "true");
    let config = sources.config();
    let names: Vec<&String> = config.channels.namespaces.keys().collect();
    assert_eq!(names, ["Live-Chat", "news"]);
    assert!(config.channels.namespaces["Live-Chat"].presence);
    assert!(config.channels.namespaces["news"].allow_subscribe);
    let origin = SettingOrigin::Environment("ORBWEB_NAMESPACES_NEWS_ALLOW_SUBSCRIBE".to_owned());
    assert_eq!(config.origin("namespaces.news.allow_subscribe"), origin);
}

#[test]
fn a_variable_that_matches_two_namespaces_is_an_error() {
    let both = file("[namespaces.a-b]").flag("namespaces.a_b.presence", "true");
    assert_eq!(
        both.env("ORBWEB_NAMESPACES_A_B_RECOVERY", "true").error(),
        "the variable ORBWEB_NAMESPACES_A_B_RECOVERY matches `namespaces.a-b.recovery` and \
         `namespaces.a_b.recovery`: set the one that you mean in the file, or with --set"
    );
}

#[test]
fn an_invalid_value_error_names_its_variable() {
    assert_eq!(
        Sources::default().env("ORBWEB_NAMESPACES_CHAT_PRESENCE", "maybe").error(),
        "`namespaces.chat.presence` is \"maybe\" (environment ORBWEB_NAMESPACES_CHAT_PRESENCE), \
         but must be true or false"
    );
}

#[test]
fn lists_may_use_spaces_and_values_may_be_quoted() {
    let origins = |value: &str| {
        let config = Sources::default().env("ORBWEB_CLIENT_ALLOWED_ORIGINS", value).config();
        config.client.allowed_origins.join("|")
    };
    for value in [
        "https://a.org https://b.org",
        "https://a.org, https://b.org",
        "\"https://a.org https://b.org\"",
        "'https://a.org','https://b.org'",
        "[\"https://a.org\", \"https://b.org\"]",
    ] {
        assert_eq!(origins(value), "https://a.org|https://b.org", "{value}");
    }
    assert_eq!(origins("https://{a,b}.org,https://c.org"), "https://{a,b}.org|https://c.org");
    assert_eq!(Sources::default().env("ORBWEB_COPIES", "\"3\"").config().copies, 3);
}

#[test]
fn a_quoted_token_secret_is_accepted_with_and_without_its_quotes() {
    let name = "ORBWEB_TOKEN_HMAC_SECRET";
    let secrets = |sources: Sources| {
        let token = sources.config().token;
        let own = token.hmac_secret.map(|secret| secret.expose().to_owned());
        let keys = token.keys.into_iter().filter_map(|key| Some(key.key?.expose().to_owned()));
        own.into_iter().chain(keys).collect::<Vec<_>>()
    };
    let quoted = format!("\"{SECRET}\"");
    assert_eq!(secrets(Sources::default().env(name, &quoted)), [SECRET, &quoted]);
    assert_eq!(secrets(Sources::default().env(name, SECRET)), [SECRET]);
    let other = "0123456789abcdef0123456789abcdef";
    let overridden = flag("token.hmac_secret", other).env(name, &quoted);
    assert_eq!(secrets(overridden), [other], "a flag replaces both");
}
