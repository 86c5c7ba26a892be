//! Tests of `orbweb token` for every kind of token, and of what `orbweb token check` reports for them.
use super::*;
use orbweb_config::token_key;
use orbweb_gateway::token::SigningKey;

const KEYS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/frontends/gateway/token/tests/keys");

#[test]
fn a_node_accepts_created_tokens_and_explains_a_refusal() {
    let config = temp_file(&format!(
        "[token]\nhmac_secret = \"{HMAC}\"\naudience = \"chat\"\n\n\
         [[token.keys]]\nalgorithm = \"ES512\"\nfile = \"{KEYS}/p521.pub\"\nid = \"new\"\n\n\
         [[token.keys]]\nalgorithm = \"HS384\"\nkey = \"{HMAC}{HMAC}\"\n"
    ));
    let path = config.path().display();
    let check = |token: &str| orbweb(&format!("token check --config {path} {}", token.trim()));
    let es512 = format!("--algorithm ES512 --key-file {KEYS}/p521.pem --key-id new");
    for (flags, kind) in [
        ("", "connect token"),
        ("--algorithm HS384 --channel a", "connect token"),
        ("--subscribe $room", "subscription token"),
        (es512.as_str(), "connect token"),
    ] {
        let token = orbweb(&format!("token --config {path} --user alice {flags}"));
        let (_, output) = check(&token.expect(flags).1).expect(flags);
        assert!(output.starts_with(&format!("accepted as a {kind}\nuser      alice")), "{output}");
    }
    let secret = [("ORBWEB_TOKEN_HMAC_SECRET", HMAC)];
    let other = orbweb_with_env(&secret, "token --user alice").expect("a token").1;
    let error = check(&other).expect_err("it has no audience");
    assert!(error.contains("which token.audience requires"), "{error}");
}

/// Returns the claims of a token that the command creates.
fn claims(flags: &[&str]) -> serde_json::Value {
    let secret = [("ORBWEB_TOKEN_HMAC_SECRET", HMAC)];
    let line = format!("token --user a {}", flags.join(" "));
    let (_, token) = orbweb_with_env(&secret, &line).expect("a token");
    let part = token.split('.').nth(1).expect("claims");
    let json = base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(part).expect("base64");
    serde_json::from_slice(&json).expect("JSON")
}

#[test]
fn every_claim_can_be_written() {
    let plain = claims(&[]);
    let id = plain["jti"].as_str().expect("an id by which the token can be revoked");
    assert_ne!(claims(&[])["jti"], id);
    assert_eq!((&plain["sub"], &plain["channels"]), (&json!("a"), &json!(null)));
    let extra = json!({"jti": "t", "meta": {"m": 1}, "subs": {"b": {}}, "expire_at": 0});
    let (expected, text) = (extra.clone(), extra.to_string());
    let created = claims(&["--claims", &text, "--info", "1.0"]);
    for (name, value) in expected.as_object().expect("claims") {
        assert_eq!(created[name], *value);
    }
    assert_eq!(created["info"].to_string(), "1.0");
    let error = orbweb("token --user a --claims 7").expect_err("no object");
    assert!(error.contains("--claims is not a JSON object"), "{error}");
}

#[test]
fn the_check_warns_of_claims_that_are_probably_mistakes() {
    let config = temp_file(&format!("[token]\nhmac_secret = \"{HMAC}\""));
    let key = SigningKey::parse(token_key::Algorithm::Hs256, HMAC).expect("a secret");
    let check = |claims: serde_json::Value| {
        let token = key.sign(None, &claims).expect("a token");
        orbweb(&format!("token check --config {} {token}", config.path().display()))
    };
    let output = check(json!({"sub": "", "exp": 4_000_000_000_000_u64})).expect("accepted").1;
    assert!(output.contains("warning: its `sub` is empty"), "{output}");
    assert!(output.contains("warning: `exp` is more than 100 years ahead"), "{output}");
    let output = check(json!({"sub": "a", "exp": 4_000_000_000_u64})).expect("accepted").1;
    assert!(!output.contains("warning"), "{output}");
    let error = check(json!({"exp": 4_000_000_000_u64})).expect_err("it has no user");
    assert!(error.contains("it has no sub, which names the user"), "{error}");
    assert!(check(json!({"channel": "a"})).is_ok(), "anonymous clients have such tokens");
    let token = key.sign(None, &json!({"sub": "a"})).expect("a token");
    let error = orbweb(&format!("token check {token}")).expect_err("no key");
    assert!(error.contains("--config"), "{error}");
}

#[test]
fn an_error_creating_a_token_says_what_is_missing() {
    let secret = [("ORBWEB_TOKEN_HMAC_SECRET", HMAC)];
    for (line, reason) in [
        ("token --user a --algorithm RS256".to_owned(), "pass the private key with --key-file"),
        ("token --user a --algorithm HS512".to_owned(), "no secret for HS512"),
        ("token --user a --algorithm none".to_owned(), "must be one of HS256, HS384"),
        (format!("token --user a --algorithm ES256 --key-file {KEYS}/p256.pub"), "private key"),
        ("token".to_owned(), "--user"),
    ] {
        let error = orbweb_with_env(&secret, &line).expect_err(reason);
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn development_mode_accepts_short_secrets_with_a_warning() {
    let text = "[token]\nhmac_secret = \"secret\"\n[api]\nkeys = [\"test-api-key\"]";
    let (short, dev) = (temp_file(text), temp_file(&format!("dev = true\n{text}")));
    let check =
        |file: &tempfile::NamedTempFile| orbweb(&format!("config check {}", file.path().display()));
    let error = check(&short).expect_err("short secrets");
    assert!(error.contains("`token.hmac_secret` is ********") && error.contains("`api.keys`"));
    let (_, output) = check(&dev).expect("development mode");
    assert_eq!(
        output.matches("is easy to guess, and only `dev` accepts it").count(),
        2,
        "{output}"
    );
}

#[test]
fn config_check_warns_of_a_missing_private_prefix() {
    let open = "[channels]\nallow_subscribe = true";
    for (extra, warns) in
        [("", true), ("private_prefix = \"$\"", false), ("private_prefix = \"\"", false)]
    {
        let config = temp_file(&format!("[token]\nhmac_secret = \"{HMAC}\"\n{extra}\n{open}"));
        let (_, text) =
            orbweb(&format!("config check {}", config.path().display())).expect("valid");
        assert_eq!(text.contains("`token.private_prefix` isn't set"), warns, "{text}");
    }
}

#[test]
fn the_check_refuses_what_a_node_refuses() {
    let config = temp_file(&format!(
        "[client]\nuser_bytes_max = 16\nchannels_max = 3\n\n[token]\nhmac_secret = \"{HMAC}\"\n\n[namespaces.chat]"
    ));
    let path = config.path().display();
    let check = |flags: &str| {
        let token = orbweb(&format!("token --config {path} {flags}")).expect(flags).1;
        orbweb(&format!("token check --config {path} {}", token.trim()))
    };
    for accepted in [
        "--user alice --channel chat:a --channel b",
        "--user alice --subscribe chat:a",
        "--user alice --subscribe chat:talk#bob",
    ] {
        assert!(
            check(accepted).is_ok_and(|(_, output)| output.starts_with("accepted")),
            "{accepted}"
        );
    }
    for (refused, reason) in [
        ("--user alice-in-wonderland", "the user id has 19 bytes; at most 16 are allowed"),
        ("--user alice-in-wonderland --subscribe a", "the user id has 19 bytes"),
        ("--user alice --channel news:a", "a namespace that isn't configured"),
        ("--user alice --subscribe news:a", "[namespaces.news] isn't configured"),
        ("--user alice --subscribe #alice", "the server subscribes users to their inbox"),
        ("--user alice --subscribe #bob", "an inbox is subscribed by the server"),
        (
            "--user alice --channel a --channel b --channel c",
            "more than 2 server-side subscriptions",
        ),
    ] {
        let error = check(refused).expect_err(refused);
        assert!(error.starts_with("the token is refused: ") && error.contains(reason), "{error}");
    }
}

#[test]
fn jwks_keys_are_fetched_only_for_tokens_that_need_them() {
    let pem = std::fs::read_to_string(format!("{KEYS}/ed25519.pub")).expect("a key");
    let der: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    let der = STANDARD.decode(der).expect("base64");
    let x = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(&der[der.len() - 32..]);
    let keys = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "new", "x": x}]});
    let address = fake_node(&[("/jwks", 200, keys)]);
    let config = |path: &str| {
        temp_file(&format!(
            "[token]\nhmac_secret = \"{HMAC}\"\njwks_url = \"http://{address}/{path}\""
        ))
    };
    let (working, failing) = (config("jwks"), config("none"));
    let check = |config: &tempfile::NamedTempFile, flags: &str| {
        let path = config.path().display();
        let token = orbweb(&format!("token --config {path} --user alice {flags}")).expect(flags).1;
        orbweb(&format!("token check --config {path} {}", token.trim())).map(|(_, output)| output)
    };
    let signed_by =
        |id: &str| format!("--algorithm EdDSA --key-file {KEYS}/ed25519.pem --key-id {id}");
    for (config, flags) in
        [(&failing, String::new()), (&working, String::new()), (&working, signed_by("new"))]
    {
        let output = check(config, &flags).expect("accepted");
        assert!(output.starts_with("accepted as a connect token"), "{output}");
    }
    for (config, flags, reason) in [
        (&failing, signed_by("new"), "can't fetch the key that signed it"),
        (&working, signed_by("old"), "/jwks doesn't have the key that its `kid` names"),
    ] {
        let error = check(config, &flags).expect_err(reason);
        assert!(error.contains(reason), "{error}");
    }
    let claims = json!({"sub": "alice", "exp": 1_700_000_000});
    for (algorithm, key) in [
        (token_key::Algorithm::Hs256, HMAC.to_owned()),
        (
            token_key::Algorithm::EdDsa,
            std::fs::read_to_string(format!("{KEYS}/ed25519.pem")).expect("a key"),
        ),
    ] {
        let token = SigningKey::parse(algorithm, &key).and_then(|key| key.sign(None, &claims));
        let path = failing.path().display();
        let line = format!("token check --config {path} {}", token.expect("a token"));
        let error = orbweb(&line).expect_err("it has expired");
        assert!(error.starts_with("the token is refused: it expired"), "{error}");
    }
}
