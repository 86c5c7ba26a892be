//! Tests for parsing and validating hooks.
use crate::secret::MASK;
use crate::{Config, OnFailure};

const URL: &str = "url = \"http://a.example.org/connect\"";
const SECRET: &str = "0123456789abcdef0123456789abcdef";

fn load(text: &str) -> Result<Config, String> {
    Config::from_toml(text).map_err(|error| error.to_string())
}

#[test]
fn a_hook_is_read_and_shown_without_its_secrets() {
    let text = format!(
        "[[hooks]]\nname = \"login\"\n{URL}\nhttp_headers = [\"Cookie\"]\non_failure = \"skip\"\n\
         static_headers = {{ X-Key = \"hunter2\" }}\nsecret = \"{SECRET}\"\n[client]\nconnect_hook = \"login\""
    );
    let config = load(&text).expect("a valid configuration");
    let hook = config.hook(&config.client.connect_hook).expect("the hook");
    assert_eq!((&hook.http_headers[0][..], hook.on_failure), ("cookie", OnFailure::Skip));
    assert_eq!(hook.static_headers["x-key"].expose(), "hunter2");
    let displayed = config.to_toml();
    assert!(displayed.contains("name = \"login\"") && displayed.contains(MASK), "{displayed}");
    for secret in ["hunter2", SECRET] {
        assert!(
            !displayed.contains(secret) && !format!("{config:?}").contains(secret),
            "{displayed}"
        );
    }
}

#[test]
fn errors_name_the_mistake_without_leaking_secrets() {
    for (fields, expected) in [
        (URL, "`name` must be 1 to 64 letters"),
        ("name = \"a\"", "`url` is missing"),
        ("name = \"a\"\nurl = \"a.example.org\"", "`url` must be a URL that begins with"),
        ("name = \"a\"\nurl = \"http://u:hunter2@a/\"", "put it into `static_headers`"),
        (&format!("name = \"a\"\n{URL}\ntimeout = \"2m\""), "from 50ms to 30s"),
        (&format!("name = \"a\"\n{URL}\nendpoint = \"hunter2\""), "it has no field `endpoint`"),
        (&format!("name = \"a\"\n{URL}\nhttp_headers = [\"a b\"]"), "`http_headers` has \"a b\""),
        (&format!("name = \"a\"\n{URL}\nsecret = \"hunter2\""), "at least 32 bytes"),
        (
            &format!("name = \"a\"\n{URL}\n[[hooks]]\nname = \"a\"\n{URL}"),
            "two hooks have the name",
        ),
    ] {
        let error = load(&format!("[[hooks]]\n{fields}")).expect_err(expected);
        assert!(error.contains(expected) && !error.contains("hunter2"), "{expected}: {error}");
    }
    let error = load("[hooks]\nname = \"a\"").expect_err("a table");
    assert!(error.contains("[[hooks]]"), "{error}");
}

#[test]
fn settings_must_refer_to_existing_hooks() {
    for (settings, expected) in [
        ("[client]\nrpc_hook = \"b\"", "`client.rpc_hook` is \"b\", but none of the `hooks`"),
        ("[namespaces.chat]\npublish_hook = \"b\"", "`namespaces.chat.publish_hook` is \"b\""),
        ("[inbox]\nsubscribe_hook = \"a\"", "`inbox.subscribe_hook` is never called"),
        ("[client]\nconnect_hook = \"a\"\nauth_timeout = \"1s\"", "`client.auth_timeout`"),
    ] {
        let error =
            load(&format!("[[hooks]]\nname = \"a\"\n{URL}\n{settings}")).expect_err(expected);
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn forwarding_cookies_with_all_origins_allowed_causes_a_warning() {
    let warnings = |origin: &str, header: &str| {
        let hook = format!("[[hooks]]\nname = \"a\"\n{URL}\nhttp_headers = [\"{header}\"]");
        let client = format!("[client]\nconnect_hook = \"a\"\nallowed_origins = [\"{origin}\"]");
        load(&format!("{hook}\n{client}")).expect("it is allowed").warnings()
    };
    assert_eq!(warnings("https://a.example.org", "Cookie"), Vec::<String>::new());
    assert_eq!(warnings("*", "X-Key"), Vec::<String>::new());
    let reported = warnings("*", "Cookie");
    assert!(
        reported.len() == 1 && reported[0].contains("on behalf of its visitors"),
        "{reported:?}"
    );
}
