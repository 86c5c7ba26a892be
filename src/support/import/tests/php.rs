//! Tests with PHP files whose values come from elsewhere in the application.
use super::*;

#[test]
fn a_default_that_the_application_may_override_is_not_imported() {
    for (before, address, secret) in [
        ("", "config('listen', '0.0.0.0:1')", "config('secret', '')"),
        ("", "env('AT', '0.0.0.0:1')", "getenv('KEY') ?: 'dev'"),
        ("$at = '0.0.0.0:1'; $key = ''; require __DIR__ . '/local.php';", "$at", "$key"),
        (
            "defined('AT') or define('AT', '0.0.0.0:1'); defined('KEY') || define('KEY', '');",
            "AT",
            "KEY",
        ),
    ] {
        let script = format!(
            "<?php {before}\n$g = new Gateway('text://' . {address});\n$g->secretKey = {secret};"
        );
        let draft = import_files(&[("start.php", &script)]);
        let assigned = Vec::from_iter(draft.assignments.keys().map(ToString::to_string));
        assert_eq!(assigned, ["session.offline_messages"], "{script}");
        assert_eq!(draft.notes.iter().filter(|note| note.breaking).count(), 2, "{script}");
    }
}

#[test]
fn with_an_env_file_defaults_apply_but_never_drop_the_secret() {
    for (secret, expected, missing) in [
        ("'literal'", Some("literal"), ""),
        ("''", None, ""),
        ("env('KEY', '')", Some("real"), ""),
        ("config('KEY', '')", None, "KEY"),
        ("env('UNSET', '')", None, "UNSET"),
        ("getenv('UNSET') ?: ''", None, "UNSET"),
        ("config('ws.secretKey')", None, "ws.secretKey"),
        ("env('MALFORMED', 'dev')", None, "MALFORMED"),
    ] {
        let script = format!(
            "<?php $g = new Gateway(env('AT', 'text://127.0.0.1:1')); $g->secretKey = {secret};"
        );
        let draft = import_files(&[
            ("start.php", &script),
            (".env", "KEY=real\nMALFORMED='a\n"),
            ("config/ws.php", "<?php return ['secretKey' => env('UNSET', '')];"),
        ]);
        assert_eq!(draft.text("gatewayworker.listen"), Some("127.0.0.1:1"));
        assert_eq!((draft.text("gatewayworker.secret"), &*draft.missing()), (expected, missing));
    }
}

#[test]
fn a_gateway_that_other_code_may_change_is_reported() {
    for code in [
        "require 'local.php';",
        "configure($g);",
        "$g->configure();",
        "$alias = $g; $alias->secretKey = 'a';",
        "$worker->secretKey = $g->secretKey = 'a';",
        "foreach ($options as $key => $value) { $g->$key = $value; }",
        "$g->{$key} = 'a';",
        "$all[0] = new Gateway('text://127.0.0.1:2');",
    ] {
        let script = format!("<?php $g = new Gateway('text://127.0.0.1:1'); {code}");
        let draft = import_files(&[("start.php", &script)]);
        assert_eq!(draft.missing(), "the Gateway in line 1", "{code}");
    }
}

#[test]
fn webmans_computed_processes_are_reported() {
    let processes = "<?php return ['more' => more(),
        'ws' => ['handler' => Gateway::class, 'listen' => 'text://127.0.0.1:1', 'enable' => on()]];";
    assert_eq!(import_files(&[("process.php", processes)]).missing(), "more, ws.enable");
}

#[test]
fn the_push_plugin_gets_no_default_credentials() {
    let app = "<?php return ['websocket' => 'websocket://127.0.0.1:1',
        'app_key' => env('KEY', 'dev'), 'app_secret' => config('app.secret', 'dev')];";
    let draft = import_files(&[("config/plugin/webman/push/app.php", app)]);
    assert_eq!(draft.missing(), "KEY, app.secret");
}

#[test]
fn reverbs_defaults_apply_only_in_the_application() {
    let env = (".env", "REVERB_APP_ID=1\nREVERB_APP_KEY=k\nREVERB_APP_SECRET=s\n");
    assert_eq!(import_files(&[env]).missing(), "config/reverb.php");
    assert_eq!(import_files(&[env, ("artisan", "")]).missing(), "");

    let config = "<?php return ['servers' => ['reverb' => ['options' => ['tls' => tls()]]],
        'apps' => ['apps' => [['app_id' => 1, 'key' => 'k', 'secret' => config('app.secret', 'dev')]]]];";
    let draft = import_files(&[("config/reverb.php", config)]);
    assert_eq!(draft.missing(), ".env, app.secret, servers.reverb.options.tls");
}
