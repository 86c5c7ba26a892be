//! Tests of what a reload logs and applies, on a node that is started as in `orbweb serve`.
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use super::*;
use crate::node::{Environment, STOP_TIMEOUT_MIN};
use orbweb_config::settings::settings;
use orbweb_config::value::Raw;
use orbweb_config::{Namespace, SecretString};
use orbweb_runtime::http_client::Request;

const KEY: &str = "abcdefghijklmnop";

fn config() -> Config {
    let mut config = Config { listen: ([127, 0, 0, 1], 0).into(), ..Config::default() };
    config.client.shards = 2;
    config
}

fn set(config: &mut Config, key: &str, text: &str) {
    let setting = find_setting(key).expect("a key");
    assert!(setting.set(config, Raw::Text(text)), "{key}");
}

fn logged_changes(initial: &Config, applied: &Config, next: &Config) -> (String, String) {
    let ChangedSettings { changed, needs_restart } = ChangedSettings::new(initial, applied, next);
    (changed, needs_restart)
}

/// Returns the HTTP status of an API call with [`KEY`].
async fn status_of_call(node: SocketAddr) -> u16 {
    let call = Request::get(format!("http://{node}/api/status")).header("x-api-key", KEY);
    let status =
        move || call.send(std::time::Duration::from_secs(60)).expect("a response").status.as_u16();
    tokio::task::spawn_blocking(status).await.expect("no panic")
}

#[test]
fn each_changed_key_is_logged_and_secrets_are_masked() {
    let old = config();
    let mut new = old.clone();
    assert_eq!(logged_changes(&old, &old, &new), (String::new(), String::new()));
    new.per_user.connections_max = 5;
    new.api.keys = vec![SecretString::new(KEY)].into();
    new.copies = 3;
    new.channels.without_namespace.allow_subscribe = true;
    new.channels.namespaces.insert("chat".to_owned(), Namespace::default());
    let changed = "per_user.connections_max = 5, api.keys = [\"********\"], \
        channels.allow_subscribe = true, namespaces.chat = new";
    assert_eq!(logged_changes(&old, &old, &new), (changed.to_owned(), "copies = 3".to_owned()));
    let again = logged_changes(&old, &new, &new);
    assert_eq!(again, (String::new(), "copies = 3".to_owned()), "it still needs a restart");
    assert_eq!(logged_changes(&old, &new, &old).0.matches("namespaces.chat = removed").count(), 1);
}

#[test]
fn every_changed_secret_is_detected() {
    for setting in settings().filter(|setting| setting.is_secret()) {
        let with = |text| {
            let mut config = config();
            set(&mut config, setting.key, text);
            config
        };
        let [one, other] = ["0123456789abcdef0123456789abcdef", "fedcba98765432100123456789abcdef"];
        let keys: Vec<_> = changes(&with(one), &with(other)).into_iter().map(|it| it.0).collect();
        assert_eq!(keys, [setting.key]);
    }
}

#[tokio::test]
async fn an_invalid_configuration_changes_nothing_and_a_valid_one_is_applied() {
    tokio::task::LocalSet::new().run_until(reload_twice()).await;
}

async fn reload_twice() {
    let next = Arc::new(Mutex::new(None::<Config>));
    let levels = Arc::new(Mutex::new(Vec::new()));
    let (file, recorded) = (next.clone(), levels.clone());
    let source = ConfigSource {
        load: Box::new(move || {
            let config = file.lock().expect("no panic").clone();
            config.ok_or_else(|| anyhow::anyhow!("the file isn't TOML"))
        }),
        set_log_level: Box::new(move |level| {
            recorded.lock().expect("no panic").push(level.to_owned());
            Ok(())
        }),
    };
    let old = config();
    let environment = Environment::bind(&old).expect("free ports");
    let address = environment.local_address;
    let node = Node::start(old.clone(), environment).await.expect("a node");
    let mut reloader = Reloader::new(old.clone(), source);
    assert!(reloader.reload(&node).await.is_err());
    assert_eq!(reloader.applied, old);
    let open = Config { dev: true, ..old.clone() };
    *next.lock().expect("no panic") = Some(open);
    assert!(reloader.reload(&node).await.is_err());
    assert_eq!(reloader.applied, old, "`dev` needs a restart");
    assert!(levels.lock().expect("no panic").is_empty());
    let mut quiet = old;
    set(&mut quiet, "log.level", "warn");
    quiet.client.even_out = false;
    quiet.api.keys = vec![SecretString::new(KEY)].into();
    assert_eq!(status_of_call(address).await, 401);
    *next.lock().expect("no panic") = Some(quiet.clone());
    assert!(reloader.reload(&node).await.is_ok());
    assert_eq!(reloader.applied, quiet);
    assert_eq!(*levels.lock().expect("no panic"), ["warn"]);
    assert!(!node.gateway.rebalancer().is_enabled());
    assert_eq!(status_of_call(address).await, 200);
    node.stop(STOP_TIMEOUT_MIN).await;
}

#[test]
fn a_reload_never_locks_everybody_out() {
    let from_file = |keys: &[(&str, &str)]| {
        let mut next = config();
        for (key, text) in keys {
            set(&mut next, key, text);
            next.origins.insert((*key).to_owned(), SettingOrigin::File("orbweb.toml".into()));
        }
        next
    };
    let source = || ConfigSource {
        load: Box::new(|| anyhow::bail!("not called")),
        set_log_level: Box::new(|_| Ok(())),
    };
    let secret = "0123456789abcdef0123456789abcdef";
    let (open, closed) = (("client.allow_anonymous", "true"), ("copies", "3"));
    let signed = ("token.hmac_secret", secret);
    let refused = |applied: &[_], next: &[_]| {
        let reloader = Reloader::new(from_file(applied), source());
        reloader.check_no_lockout(&from_file(next)).err().map(|error| error.to_string())
    };
    let message = refused(&[signed], &[closed]).expect("refused");
    assert!(message.starts_with("no client could connect any more"), "{message}");
    for before in [closed, open, signed] {
        let message = refused(&[before], &[]).expect("refused");
        assert!(
            message.starts_with("the configuration file has no settings any more"),
            "{message}"
        );
    }
    for (before, next) in [(signed, open), (open, signed), (closed, closed), (closed, open)] {
        assert_eq!(refused(&[before], &[next]), None);
    }
    assert_eq!(refused(&[], &[]), None, "there never was a file");
}
