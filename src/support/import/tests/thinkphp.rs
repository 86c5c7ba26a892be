//! Tests with ThinkPHP's `config/gateway_worker.php`.
use super::*;

const ENV: &str =
    "ws_port = 7000 ; why\n[GATEWAY]\n;KEY = old\nKEY = \"a;b\"\nODD = a|b\n[REDIS]\nKEY = other\n";

fn import_config(entries: &str) -> Draft {
    let text = format!("<?php\nreturn [\n'gateway_deploy' => true, // 网关\n{entries}\n];");
    import_files(&[("config/gateway_worker.php", &text), (".env", ENV)])
}

#[test]
fn the_keys_and_thinkphps_defaults_are_imported() {
    for (entries, key, expected) in [
        ("'socket' => '', 'context' => []", "listen", "0.0.0.0:2347"),
        ("'businessWorker' => ['count' => 2]", "ping_interval", "30s"),
        ("'register_deploy' => true", "ping_message", r#"{"type":"ping"}"#),
        ("'host' => '127.0.0.1', 'port' => 9501", "listen", "127.0.0.1:9501"),
        ("'socket' => 'text://127.0.0.1:1', 'port' => 2", "listen", "127.0.0.1:1"),
        ("'protocol' => 'text'", "protocol", "text"),
        ("'registerAddress' => '127.0.0.1:1240'", "workers_listen", "127.0.0.1:1240"),
        ("'pingInterval' => 40", "ping_interval", "40s"),
        ("'transport' => 'ssl', 'context' => ['ssl' => ['local_cert' => '/a']]", "tls.key", "/a"),
        ("'port' => env('ws_port', 1)", "listen", "0.0.0.0:7000"),
        ("'secretKey' => env('gateway.key', '')", "secret", "a;b"),
    ] {
        let draft = import_config(entries);
        assert_eq!(draft.text(&format!("gatewayworker.{key}")), Some(expected), "{entries}");
        assert_eq!(draft.missing(), "", "{entries}");
    }
}

#[test]
fn an_unknown_value_gets_no_default() {
    for (entries, key, missing) in [
        ("'host' => Env::get('host', '0.0.0.0')", "listen", "protocol, host, port"),
        ("'protocol' => protocol()", "listen", "protocol, host, port"),
        ("'socket' => $socket", "listen", "socket"),
        ("'pingInterval' => PING", "ping_interval", "pingInterval"),
        ("'secretKey' => env('gateway.odd', 'dev')", "secret", "gateway.odd"),
    ] {
        let draft = import_config(entries);
        assert_eq!(draft.text(&format!("gatewayworker.{key}")), None, "{entries}");
        assert_eq!(draft.missing(), missing);
    }
}

#[test]
fn a_file_that_starts_no_gateway_is_reported() {
    assert_eq!(import_config("'gateway_deploy' => false").missing(), "gateway_deploy");
}
