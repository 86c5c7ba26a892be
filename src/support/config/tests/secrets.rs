//! Tests for secret files and insecure secrets.
use super::*;

const KEY: &str = "0123456789abcdef";

fn path_of(sources: &Sources) -> String {
    sources.path().to_str().expect("UTF-8").to_owned()
}

/// The error for a secret file with these contents, with its path replaced by `FILE`.
fn error_of(key: &str, text: &str) -> String {
    let secret = file(text);
    let config = flag(key, &path_of(&secret)).config();
    let error = config.read_secrets().expect_err("an unusable file").to_string();
    error.replace(&path_of(&secret), "FILE")
}

#[test]
fn a_secret_file_in_a_higher_layer_overrides_an_inline_secret() {
    let secret = file(SECRET);
    let path = secret.path();
    let both = |env: &str, flag_key: &str| {
        Sources::default().env(env, SECRET).flag(flag_key, path.to_str().expect("UTF-8")).config()
    };
    let config = both("ORBWEB_SECRET", "secret_file");
    assert_eq!((&config.secret, &config.secret_file), (&None, &Some(path.clone())));
    let read = config.read_secrets().expect("a readable file");
    assert_eq!(read.secret.expect("was read").expose(), SECRET);
}

#[test]
fn token_and_api_keys_are_read_from_files() {
    let (token, keys) = (
        file("\u{feff} 0123456789abcdef0123456789abcdef \r\n"),
        file("# for the shop\r\nfedcba9876543210\r\n\r\n  0123456789abcdef\t# new\r\n"),
    );
    let sources = file(&format!("[api]\nkeys = [\"{}\"]", "x".repeat(16)))
        .env("ORBWEB_API_KEYS_FILE", &path_of(&keys))
        .flag("token.hmac_secret_file", &path_of(&token));
    let config = sources.config();
    assert_eq!(config.warnings(), [""; 0], "clients can connect");
    let config = config.read_secrets().expect("valid files");
    let token = config.token.hmac_secret.as_ref().expect("was read");
    assert_eq!(token.expose(), "0123456789abcdef0123456789abcdef");
    let keys: Vec<&str> = config.api.keys.secrets().map(SecretString::expose).collect();
    assert_eq!(keys, ["fedcba9876543210", KEY]);
}

#[test]
fn unusable_files_are_reported_with_key_and_reason() {
    for (key, text, expected) in [
        ("secret_file", "\n", "the file is empty"),
        ("secret_file", "c2hvcnQ=", "the secret has 5 bytes, at least 16 are needed; generate one"),
        ("token.hmac_secret_file", "short", "it must contain a string of at least 32 bytes"),
        ("token.hmac_secret_file", "one\rother", "it has several lines"),
        ("api.keys_file", "# none\n", "it contains no key"),
        ("api.keys_file", "0123456789abcdef\n\na,b", "line 3 must be a key of at least 16"),
        ("api.keys_file", "0123456789abcdef new", "line 1 must be a key of at least 16"),
    ] {
        let error = error_of(key, text);
        let prefix = format!("cannot use FILE, which `{key}` names: {expected}");
        assert!(error.starts_with(&prefix), "{error}");
    }
}

#[test]
fn all_invalid_secrets_are_reported_at_once() {
    let config = flag("secret", "password").flag("api.keys_file", "/nonexistent/keys").config();
    let error = config.read_secrets().expect_err("invalid secrets").to_string();
    let [secret, keys] = error.lines().collect::<Vec<_>>()[..] else { panic!("{error}") };
    assert!(secret.starts_with("`secret`: the secret has 6 bytes"), "{secret}");
    let prefix = "cannot use /nonexistent/keys, which `api.keys_file` names: No such file";
    assert!(keys.starts_with(prefix), "{keys}");
}

#[test]
fn example_secrets_from_the_documentation_cause_warnings() {
    let examples = "[token]\nhmac_secret = \"at least 32 bytes, shared with whoever issues tokens\"\n\
                 [api]\nkeys = [\"0123456789abcdef\", \"at-least-16-printable-characters\"]";
    let warnings = file(examples).config().warnings();
    let [token, api] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(token.contains("`token.hmac_secret`") && token.contains("tokens for any user"));
    assert!(api.contains("`api.keys`") && api.contains("orbweb secret"), "{api}");
    assert_eq!(file(examples).flag("dev", "true").config().example_secret_warnings(), [""; 0]);
}

#[test]
fn named_keys_can_be_combined_with_a_key_file() {
    let others = file("fedcba9876543210");
    let named = |secret: &str| {
        let key = format!("{{ name = \"shop\", rights = [\"publish\"], secret = \"{secret}\" }}");
        file(&format!("[api]\nkeys = [{key}]\nkeys_file = \"{}\"", path_of(&others)))
    };
    let config = named(KEY).config().read_secrets().expect("valid files");
    let secrets: Vec<&str> = config.api.keys.secrets().map(SecretString::expose).collect();
    assert_eq!(secrets, ["fedcba9876543210", KEY]);
    let error = named("fedcba9876543210").config().read_secrets().expect_err("a duplicate");
    assert!(error.to_string().contains("the secret of the key `shop` is a duplicate"), "{error}");
    assert!(named("short").error().starts_with("`api.keys` is ********"));
}
