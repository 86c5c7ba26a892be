//! Tests for layering, every error message, and `config show`.
use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use super::layers::Flag;
use super::*;

mod centrifugo;
mod data_dir;
mod environment;
mod secrets;

const SECRET: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

/// The layers from which a test loads a configuration.
#[derive(Default)]
struct Sources {
    file: Option<tempfile::NamedTempFile>,
    flags: Vec<Flag>,
    environment: BTreeMap<String, String>,
}

fn file(text: &str) -> Sources {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(text.as_bytes()).expect("a writable file");
    Sources { file: Some(file), ..Sources::default() }
}

fn flag(name: &str, value: &str) -> Sources {
    Sources::default().flag(name, value)
}

impl Sources {
    fn flag(mut self, key: &str, value: &str) -> Self {
        let flag = format!("--{}", key.replace(['_', '.'], "-"));
        self.flags.push(Flag { key: key.to_owned(), flag, value: value.to_owned() });
        self
    }

    fn env(mut self, name: &str, value: &str) -> Self {
        self.environment.insert(name.to_owned(), value.to_owned());
        self
    }

    fn path(&self) -> PathBuf {
        self.file.as_ref().expect("a file was given").path().to_owned()
    }

    fn load(&self) -> Result<Config, ConfigError> {
        let layers =
            Layers { file: self.file.as_ref().map(|_| self.path()), flags: self.flags.clone() };
        let process_env =
            ProcessEnv { environment: self.environment.clone(), hostname: "web 1".to_owned() };
        Config::load(&layers, &process_env)
    }

    fn config(&self) -> Config {
        self.load().expect("a valid configuration")
    }

    /// The error message, with the file's path replaced by `FILE`.
    fn error(&self) -> String {
        let error = self.load().expect_err("an invalid configuration").to_string();
        match &self.file {
            Some(file) => error.replace(&file.path().display().to_string(), "FILE"),
            None => error,
        }
    }
}

#[test]
fn the_default_is_one_node_on_loopback() {
    let config = Sources::default().config();
    assert_eq!(config.listen.to_string(), "127.0.0.1:8000");
    assert_eq!(config.mesh_address(), None);
    assert_eq!(config.name.as_str(), "web-1");
    let data_dir = Some("orbweb-data/port-8000".into());
    assert_eq!(config, Config { name: config.name.clone(), data_dir, ..Config::default() });
}

#[test]
fn the_default_name_distinguishes_nodes_on_one_host() {
    assert_eq!(flag("listen", "127.0.0.1:8001").config().name.as_str(), "web-1-8001");
}

#[test]
fn flags_override_environment_overrides_file() {
    let all = || {
        file("copies = 3\nslots = 64\nweight = 2")
            .env("ORBWEB_COPIES", "4")
            .env("ORBWEB_SLOTS", "128")
    };
    let config = all().flag("copies", "5").config();
    assert_eq!(
        (config.copies, config.slots, config.weight, config.gossip_interval),
        (5, 128, 2, Duration::from_millis(100))
    );
    assert_eq!(config.origin("copies"), SettingOrigin::Flag("--copies".to_owned()));
    assert_eq!(config.origin("slots"), SettingOrigin::Environment("ORBWEB_SLOTS".to_owned()));
    assert!(matches!(config.origin("weight"), SettingOrigin::File(_)));
    assert_eq!(config.origin("gossip_interval"), SettingOrigin::Default);
}

#[test]
fn lists_can_be_set_in_every_layer() {
    let displayed = |sources: Sources| {
        sources
            .env("ORBWEB_SECRET", SECRET)
            .config()
            .join
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
    };
    assert_eq!(displayed(file("join = [\"a\", \"b:1\"]")), ["a:7400", "b:1"]);
    assert_eq!(displayed(Sources::default().env("ORBWEB_JOIN", "a, b:1,")), ["a:7400", "b:1"]);
    assert_eq!(displayed(flag("join", "a").flag("join", "b:1")), ["a:7400", "b:1"]);
    let proxies = flag("client.trusted_proxies", "10.0.0.1").flag("client.trusted_proxies", "::1");
    assert_eq!(proxies.config().client.trusted_proxies.len(), 2);
}

#[test]
fn channels_and_namespaces_are_read() {
    let config = file(
        "[inbox]\nhistory_size = 7\nhistory_ttl = \"1m\"\n[channels]\nallow_subscribe = true\n\
         [namespaces.chat]\nhistory_size = 50\nhistory_ttl = \"5m\"\nrecovery = true\npresence = true\n[namespaces.bare]",
    )
    .env("ORBWEB_CHANNELS_ALLOW_PUBLISH", "true")
    .flag("namespaces.chat.join_leave", "true")
    .config();
    let chat = &config.channels.namespaces["chat"];
    assert_eq!((chat.history_size, chat.history_ttl), (50, Duration::from_secs(300)));
    assert!(chat.recovery && chat.presence && chat.join_leave && !chat.allow_publish);
    assert_eq!(config.channels.namespaces["bare"], Namespace::default());
    assert!(
        config.channels.without_namespace.allow_subscribe
            && config.channels.without_namespace.allow_publish
    );
    assert_eq!(config.channels.inbox.history_size, 7);
    assert!(config.channels.inbox.recovery, "the inbox's other defaults still apply");
}

#[test]
fn namespaces_may_have_dots_in_their_names() {
    let config = file("[namespaces.\"shop.orders\"]\npresence = true")
        .env("ORBWEB_NAMESPACES_SHOP_ORDERS_JOIN_LEAVE", "true")
        .flag("namespaces.shop.orders.allow_publish", "true")
        .config();
    assert_eq!(config.channels.namespaces.len(), 1);
    let orders = &config.channels.namespaces["shop.orders"];
    assert!(orders.presence && orders.join_leave && orders.allow_publish);
    let error = file("[namespaces.shop.orders]\npresence = true").error();
    assert!(error.contains("quotes, as in [namespaces.\"shop.orders\"]"), "{error}");
}

#[test]
fn unknown_keys_are_errors_that_suggest_known_ones() {
    for (text, expected) in [
        ("copis = 2", "unknown key `copis` (file FILE); did you mean `copies`?"),
        (
            "mesh-listen = \"a\"",
            "unknown key `mesh-listen` (file FILE); did you mean `mesh_listen`?",
        ),
        (
            "[token]\nhmac_secrt = \"x\"",
            "unknown key `token.hmac_secrt` (file FILE); did you mean `token.hmac_secret`?",
        ),
        (
            "[namespaces.chat]\nhistory-size = 1",
            "unknown key `namespaces.chat.history-size` (file FILE); did you mean `namespaces.chat.history_size`?",
        ),
        ("zebra = 1", "unknown key `zebra` (file FILE)"),
        ("[zebra]\nx = 1", "unknown key `zebra` (file FILE)"),
    ] {
        assert_eq!(file(text).error(), expected);
    }
    let long = format!("{} = 1", "copies_".repeat(20_000));
    assert!(file(&long).error().ends_with("_` (file FILE)"), "a very long key gets no suggestion");
}

#[test]
fn a_centrifugo_file_gets_a_hint_about_config_import() {
    for text in [
        "{\"client\": {\"allowed_origins\": []}, \"http_api\": {\"key\": \"k\"}}",
        "[http_api]\nkey = \"k\"",
        "token_hmac_secret_key = \"k\"",
    ] {
        let error = file(text).error();
        assert!(error.contains("`orbweb config import FILE orbweb.toml`"), "{error}");
    }
    assert!(!file("[client]\nchanels_max = 9").error().contains("import"));
}

#[test]
fn invalid_value_errors_name_key_value_origin_and_allowed_values() {
    for (sources, expected) in [
        (file("copies = 9"), "`copies` is 9 (file FILE), but must be a whole number from 1 to 5"),
        (
            file("copies = \"two\""),
            "`copies` is \"two\" (file FILE), but must be a whole number from 1 to 5",
        ),
        (
            file("listen = 8000"),
            "`listen` is 8000 (file FILE), but must be an IP address with a port, such as 127.0.0.1:8000",
        ),
        (
            flag("degraded", "maybe"),
            "`degraded` is \"maybe\" (flag --degraded), but must be half, refuse or accept",
        ),
        (
            Sources::default().env("ORBWEB_DRAIN_TIMEOUT", "soon"),
            "`drain_timeout` is \"soon\" (environment ORBWEB_DRAIN_TIMEOUT), but must be a duration from 0s to 1h",
        ),
        (
            flag("slots", "65536"),
            "`slots` is \"65536\" (flag --slots), but must be a whole number from 16 to 65535",
        ),
        (
            flag("weight", "65"),
            "`weight` is \"65\" (flag --weight), but must be a whole number from 0 to 64",
        ),
        (
            flag("name", "a b"),
            "`name` is \"a b\" (flag --name), but must be 1 to 64 letters, digits, dots, dashes and underscores",
        ),
        (
            flag("join", "a,http://b"),
            "`join` is \"a,http://b\" (flag --join), but must be a list of HOST:PORT or HOST (port 7400); \"http://b\" is invalid",
        ),
        (
            file("[log]\nformat = \"xml\""),
            "`log.format` is \"xml\" (file FILE), but must be text or json",
        ),
        (
            file("[log]\nlevel = \"a=b=c\""),
            "`log.level` is \"a=b=c\" (file FILE), but must be a level or a list of MODULE=LEVEL",
        ),
        (
            file("client_url = \"web\""),
            "`client_url` is \"web\" (file FILE), but must be a URL that begins with http:// or https://",
        ),
        (
            file("[channels]\nhistory_ttl = 5"),
            "`channels.history_ttl` is 5 (file FILE), but must be a duration from 0s to 30days; a unit is missing: \"5s\" means 5 seconds",
        ),
        (file("client = 5"), "`client` is 5 (file FILE), but must be a table of keys"),
    ] {
        assert_eq!(sources.error(), expected);
    }
}

#[test]
fn values_may_have_quotes_in_a_file_as_in_variables() {
    let text = "copies = \"3\"\n[channels]\npresence = \"TRUE\"\nhistory_size = \"100\"\nhistory_ttl = \"5m\"";
    let config = file(text).config();
    assert_eq!((config.copies, config.channels.without_namespace.history_size), (3, 100));
    assert!(config.channels.without_namespace.presence);
}

#[test]
fn a_url_is_shown_without_its_secrets() {
    let sources = file("[traces]\nurl = \"https://bob:hunter2@c.example/v1?key=hunter2\"");
    let displayed = sources.config().to_toml();
    assert!(displayed.contains("https://bob:********@c.example/v1?key=********"), "{displayed}");
    let error = file("[traces]\nurl = \"htps://bob:hunter2@c.example\"").error();
    assert!(error.contains("htps://bob:********@c.example"), "{error}");
}

#[test]
fn only_the_first_of_many_unknown_keys_are_reported() {
    let text: String = (0..50_000).map(|n| format!("unknown_{n} = 1\n")).collect();
    let error = file(&text).error();
    assert!(
        error.lines().count() < 110 && error.contains("more settings weren't checked"),
        "{error}"
    );
}

#[test]
fn invalid_secrets_are_masked() {
    for (sources, key) in [
        (file("[token]\nhmac_secret = \"hunter2\""), "token.hmac_secret"),
        (file("[api]\nkeys = [\"hunter2\"]"), "api.keys"),
        (file("secret = 2"), "secret"),
    ] {
        let error = sources.error();
        assert!(error.starts_with(&format!("`{key}` is ******** (file FILE)")), "{error}");
    }
}

#[test]
fn conflicts_name_both_settings() {
    let namespace = |text: &str| file(&format!("[namespaces.x]\n{text}"));
    for (sources, fragments) in [
        (flag("join", "a"), vec!["`join` (flag --join)", "orbweb secret", "secret_file"]),
        (flag("mesh_listen", "0.0.0.0"), vec!["`mesh_listen`", "orbweb secret"]),
        (flag("mesh_advertise", "a"), vec!["`mesh_advertise`", "orbweb secret"]),
        (flag("previous_secret", SECRET), vec!["`previous_secret`", "orbweb secret"]),
        (flag("secret", SECRET).flag("secret_file", "x"), vec!["`secret` and `secret_file`"]),
        (
            file("[api]\nkeys = [\"0123456789abcdef\"]\nkeys_file = \"x\""),
            vec!["`api.keys` and `api.keys_file`"],
        ),
        (
            flag("admin_listen", "0.0.0.0:8000"),
            vec!["`admin_listen` (0.0.0.0:8000)", "`listen` (127.0.0.1:8000)"],
        ),
        (
            flag("secret", SECRET).flag("previous_secret", SECRET),
            vec!["`previous_secret`", "`secret`"],
        ),
        (flag("secret", SECRET).flag("tls.ca", "x"), vec!["`tls.ca`", "`tls.cert`", "`tls.key`"]),
        (
            flag("secret", SECRET).flag("mesh_advertise", "0.0.0.0:1"),
            vec!["`mesh_advertise`", "`mesh_listen`"],
        ),
        (
            flag("dev", "true").flag("listen", "0.0.0.0:8000"),
            vec!["`dev`", "`listen`", "--dev-anywhere"],
        ),
        (flag("dev_anywhere", "true"), vec!["`dev_anywhere`", "`dev`"]),
        (flag("data_sync", "0s").flag("data_dir", "none"), vec!["`data_sync`", "`data_dir`"]),
        (
            file("[client]\npong_timeout = \"25s\""),
            vec!["`client.pong_timeout` (25s)", "`client.ping_interval` (25s)"],
        ),
        (
            namespace("history_size = 5"),
            vec!["`namespaces.x.history_size` (5)", "`namespaces.x.history_ttl`"],
        ),
        (
            namespace("history_ttl = \"5s\""),
            vec!["`namespaces.x.history_ttl` (5s)", "`namespaces.x.history_size`"],
        ),
        (
            namespace("recovery = true"),
            vec!["`namespaces.x.recovery`", "`namespaces.x.history_size`"],
        ),
        (
            namespace("allow_history = true"),
            vec!["`namespaces.x.allow_history`", "`namespaces.x.history_size`"],
        ),
        (
            namespace("allow_presence = true"),
            vec!["`namespaces.x.allow_presence`", "`namespaces.x.presence`"],
        ),
        (
            file("[gatewayworker]\nlisten = \"0.0.0.0:1236\""),
            vec!["`gatewayworker.listen` (0.0.0.0:1236)", "`gatewayworker.workers_listen`"],
        ),
        (
            file("[[gatewayworker.listeners]]\nlisten = \"0.0.0.0:1\""),
            vec!["`gatewayworker.listeners`", "`gatewayworker.listen`"],
        ),
        (
            file(
                "[gatewayworker]\nlisten = \"0.0.0.0:1\"\nlisteners = [{listen = \"127.0.0.1:1\"}]",
            ),
            vec![
                "`gatewayworker.listeners.listen` (127.0.0.1:1)",
                "`gatewayworker.listen` (0.0.0.0:1)",
            ],
        ),
        (
            file("[gatewayworker]\nlisten = \"0.0.0.0:1\"\nprotocol = \"text\"\nbinary = true"),
            vec!["`gatewayworker.binary` applies only to the protocol websocket"],
        ),
        (
            file("[gatewayworker]\nlisten = \"0.0.0.0:1\"\ntls.cert = \"/c\""),
            vec!["`gatewayworker.tls.cert` and `gatewayworker.tls.key`"],
        ),
        (
            file("[gatewayworker]\nlisten = \"127.0.0.1:8000\""),
            vec!["`gatewayworker.listen` (127.0.0.1:8000)", "`listen` (127.0.0.1:8000)"],
        ),
        (
            file("[gatewayworker]\nlisten = \"[::1]:1\"\nworkers_listen = \"[::1]:2\""),
            vec!["`gatewayworker.workers_listen`", "`gatewayworker.workers_advertise`"],
        ),
        (
            file("[gatewayworker]\nlisten = \"0.0.0.0:1\"\nregisters = [\"10.0.0.9:1236\"]"),
            vec!["`gatewayworker.registers` has 10.0.0.9:1236", "`gatewayworker.workers_listen`"],
        ),
        (file("[namespaces.\"a b\"]"), vec!["namespace \"a b\"", "1 to 64 letters"]),
    ] {
        let error = sources.error();
        for fragment in fragments {
            assert!(error.contains(fragment), "{error:?} doesn't contain {fragment:?}");
        }
    }
}

#[test]
fn all_problems_are_reported_at_once() {
    let error = file("copies = 0\nzebra = 1\njoin = [\"a\"]").error();
    assert_eq!(error.lines().count(), 3, "{error}");
    let text = "[channels]\nhistory_size = \"many\"\nhistory_ttl = \"5m\"\nrecovery = true";
    let error = file(text).error();
    assert!(error.starts_with("`channels.history_size` is"), "{error}");
    assert_eq!(error.lines().count(), 1, "follow-up errors aren't reported: {error}");
}

#[test]
fn invalid_toml_is_reported_with_its_location() {
    for (text, line, hint) in [
        ("copies = \nslots = 3", 1, ""),
        (
            "copies = 3\ncluster\u{a0}= \"shop\"",
            2,
            " (the line has a no-break space: type a plain one)",
        ),
        (
            "[token]\nhmac_secret = \u{201c}hunter2\u{201d}",
            2,
            " (the line has the quote \u{201c}: type a plain one)",
        ),
    ] {
        let error = file(text).error();
        assert!(error.starts_with(&format!("FILE is not TOML: line {line}, column ")), "{error}");
        assert!(error.contains(hint), "{error}");
        assert!(!error.contains("hunter2"), "the error leaks a secret: {error}");
    }
}

#[test]
fn bom_and_crlf_are_accepted_and_utf16_is_rejected() {
    assert_eq!(file("\u{feff}copies = 3\r\nslots = 64\r\n").config().slots, 64);
    let error = file("c\0o\0p\0").error();
    assert!(error.starts_with("cannot read the configuration file FILE: it is UTF-16"), "{error}");
}

#[test]
fn a_secret_enables_the_mesh() {
    let mesh = |sources: Sources| {
        sources.flag("secret", SECRET).config().mesh_address().map(|a| a.to_string())
    };
    assert_eq!(mesh(Sources::default()).as_deref(), Some("0.0.0.0:7400"));
    assert_eq!(mesh(flag("mesh_listen", "::1")).as_deref(), Some("[::1]:7400"));
    assert_eq!(mesh(flag("mesh_listen", "127.0.0.1:0")).as_deref(), Some("127.0.0.1:0"));
}

#[test]
fn the_advertised_url_is_reachable() {
    let url = |sources: Sources, bound: &str| {
        sources.flag("secret", SECRET).config().client_url(bound.parse().expect("an address"))
    };
    assert_eq!(url(Sources::default(), "127.0.0.1:8123"), "http://127.0.0.1:8123");
    assert_eq!(url(Sources::default(), "0.0.0.0:8000"), "http://127.0.0.1:8000");
    assert_eq!(url(flag("mesh_advertise", "n1:7"), "0.0.0.0:8000"), "http://n1:8000");
    assert_eq!(url(flag("client_url", "https://x.org/"), "0.0.0.0:8000"), "https://x.org");
}

#[test]
fn dev_adds_a_chat_namespace_unless_one_exists() {
    let config = flag("dev", "true").config();
    assert!(config.channels.dev && config.channels.namespaces["chat"].presence);
    let own = file("dev = true\n[namespaces.chat]\npresence = false").config();
    assert_eq!(own.channels.namespaces["chat"], Namespace::default());
    assert!(!Sources::default().config().channels.dev);
}

#[test]
fn dev_anywhere_allows_a_non_loopback_address() {
    let config =
        flag("dev", "true").flag("dev_anywhere", "true").flag("listen", "0.0.0.0:8000").config();
    assert!(config.channels.dev && !config.listen.ip().is_loopback());
}

#[test]
fn likely_mistakes_cause_warnings() {
    assert!(Sources::default().config().warnings()[0].contains("no client can connect"));
    assert!(flag("dev", "true").config().warnings()[0].contains("`dev` is on"));
    assert_eq!(flag("client.allow_anonymous", "true").config().warnings(), [""; 0]);
    let origins = "https://a.org,wss://a.org,null,https://a.org:99999,http://localhost:*";
    let warnings = flag("dev", "true").flag("client.allowed_origins", origins).config().warnings();
    assert_eq!(warnings.len(), 3, "{warnings:?}");
    assert!(warnings[1].contains(r#""wss://a.org", which can never match: pages come from"#));
    assert!(warnings[2].contains("a.org:99999"));
    let level = flag("client.allow_anonymous", "true").flag("log.level", "warning").config();
    assert_eq!(level.warnings(), ["`log.level` is \"warning\", which means \"warn\""]);
}

#[test]
fn config_show_matches_the_golden_file() {
    let displayed = file("copies = 3\n[namespaces.chat]\nhistory_size = 100\nhistory_ttl = \"5m\"")
        .env("ORBWEB_SECRET", SECRET)
        .env("ORBWEB_API_KEYS", "0123456789abcdef,fedcba9876543210")
        .flag("name", "n1")
        .flag("join", "a,b:1");
    let text = displayed
        .config()
        .to_toml()
        .replace(&displayed.path().display().to_string(), "orbweb.toml");
    assert_eq!(text, include_str!("tests/show.toml"));
}

#[test]
fn config_show_output_round_trips() {
    let chat = "history_size = 100\nhistory_ttl = \"5m\"";
    let config = file(&format!("dev = true\n[namespaces.chat]\n{chat}\n[namespaces.\"a.b\"]"));
    let config = config.config();
    let again = file(&config.to_toml()).config();
    assert_eq!(
        Config { origins: BTreeMap::new(), ..again },
        Config { origins: BTreeMap::new(), ..config }
    );
}
