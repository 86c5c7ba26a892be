//! Tests with GatewayWorker's start scripts and webman's list of processes.
use super::pusher::settings;
use super::*;

const SCRIPT: &str = r#"<?php
use \GatewayWorker\Gateway;
require_once __DIR__ . '/../../vendor/autoload.php';
$gateway = new Gateway("Websocket://0.0.0.0:7272");
$gateway->count = 4;
$gateway->lanIp = '127.0.0.1';
$gateway->registerAddress = '127.0.0.1:1238';
$gateway->secretKey = 'a secret';
// 心跳
$gateway->pingInterval = 55;
$gateway->pingNotResponseLimit = 1;
$gateway->pingData = '{"type":"ping"}';
/* $gateway->onConnect = function ($connection) { $connection->close(); }; */
if (!defined('GLOBAL_START')) {
    Worker::runAll();
}
"#;

fn import_script(more: &str) -> Imported {
    Files::new().import("start_gateway.php", format!("{SCRIPT}{more}"))
}

#[test]
fn a_start_script_keeps_its_addresses_secret_and_heartbeat() {
    let imported = import_script("");
    let expected = json!({"gatewayworker": {
        "listen": "0.0.0.0:7272",
        "workers_listen": "127.0.0.1:1238",
        "secret": "a secret",
        "ping_interval": "55s",
        "ping_message": "{\"type\":\"ping\"}",
        "pings_unanswered_max": 1,
    }, "session": {"offline_messages": false}});
    assert_eq!(settings(&imported, &[]), expected);
    assert_eq!(imported.unneeded, ["$gateway->count", "$gateway->lanIp"]);
}

#[test]
fn what_only_php_can_do_is_named() {
    for (line, name, expected) in [
        (
            "$gateway->onConnect = function ($c) { check($c); };",
            "$gateway->onConnect",
            "connect_hook",
        ),
        ("$gateway->router = 'Routes::pick';", "$gateway->router", "choose a worker"),
        ("$gateway->secretKey = secret();", "$gateway->secretKey", "the code in line 17"),
        ("$gateway->secretKey = getenv('KEY');", "KEY", "isn't set here"),
        ("$gateway->pingInterval = config('ws.ping', 9);", "ws.ping", "ping_interval"),
        ("if (DEBUG) $gateway->pingInterval = 0;", "$gateway->pingInterval", "the code in line 17"),
        ("$gateway->transport = 'ssl';", "the Gateway in line 4", "no `local_cert`"),
        ("$gateway->pingInterva1 = 5;", "$gateway->pingInterva1", "doesn't know"),
        ("$d = new Gateway('Jt808://0.0.0.0:808');", "the Gateway in line 17", "running in PHP"),
        (
            "$d = new Gateway('text://0.0.0.0:808');",
            "the Gateway in line 17",
            "another application",
        ),
    ] {
        let imported = import_script(line);
        settings(&imported, &[name]);
        assert_eq!(find_note(&imported.notes, name, expected), Some(true), "{imported:?}");
    }
}

#[test]
fn a_register_on_another_machine_becomes_the_local_node() {
    let imported = import_script("$gateway->registerAddress = ['10.0.0.9:8000'];");
    let new = settings(&imported, &["$gateway->registerAddress"]);
    assert_eq!(new["gatewayworker"]["workers_listen"], "127.0.0.1:8000");
    assert_eq!(
        (&new["secret"], &new["listen"]),
        (&json!(CLUSTER_SECRET), &json!("127.0.0.1:8001"))
    );
}

#[test]
fn the_other_start_scripts_add_listeners() {
    let files = Files::new();
    files.write("start_register.php", "<?php new Register('text://0.0.0.0:1238');");
    files.write(
        "start_devices.php",
        r#"<?php $context = ['ssl' => ['local_cert' => '/tls/both.pem', 'verify_peer' => false]];
        $g = new \GatewayWorker\Gateway('text://0.0.0.0:7273', $context);
        $g->transport = 'ssl'; $g->registerAddress = '127.0.0.1:1238'; $g->secretKey = 'a secret';
        $g->pingInterval = 30; $g->pingData = "ping\r";"#,
    );
    let new = settings(&files.import("start_gateway.php", SCRIPT), &[]);
    let expected = json!([{
        "listen": "0.0.0.0:7273",
        "protocol": "text",
        "ping_interval": "30s",
        "ping_message": "ping\r",
        "tls": {"cert": "/tls/both.pem", "key": "/tls/both.pem"},
    }]);
    assert_eq!(new["gatewayworker"]["listeners"], expected);
}

#[test]
fn webmans_processes_use_its_configuration_and_variables() {
    let files = Files::new();
    files.write(".env", "WS_SECRET=from-env");
    files.write("config/plugin/webman/gateway-worker/app.php", "<?php return ['port' => 7000];");
    let imported = files.import(
        "config/plugin/webman/gateway-worker/process.php",
        "<?php return [
            'worker' => ['handler' => BusinessWorker::class, 'count' => cpu_count() * 2],
            'off' => ['handler' => Gateway::class, 'enable' => false, 'listen' => 'tcp://0.0.0.0:1'],
            'gateway' => [
                'handler' => Gateway::class,
                'listen' => 'tcp://0.0.0.0:' . config('plugin.webman.gateway-worker.app.port'),
                'count' => cpu_count(),
                'constructor' => ['config' => [
                    'pingInterval' => 25,
                    'pingData' => json_encode(['type' => 'ping']),
                    'secretKey' => getenv('WS_SECRET'),
                    'onConnect' => function () {},
                ]],
            ],
        ];",
    );
    let expected = json!({"gatewayworker": {
        "listen": "0.0.0.0:7000",
        "protocol": "tcp",
        "secret": "from-env",
        "ping_interval": "25s",
        "ping_message": "{\"type\":\"ping\"}",
    }, "session": {"offline_messages": false}});
    assert_eq!(settings(&imported, &[]), expected);
}

#[test]
fn a_file_without_a_gateway_for_nodes_is_refused() {
    for (code, expected) in [
        ("<?php $g = new Gateway('Jt808://0.0.0.0:808');", "other protocols stay in PHP"),
        ("<?php $w = new BusinessWorker();", "nor a start script"),
        ("<?php $g = new Gateway('tcp://0.0.0.0:1'", "it ends within an expression"),
    ] {
        let error = Files::new().import_error("start_gateway.php", code);
        assert!(error.contains(expected), "{error}");
    }
}
