//! Tests of the commands as an operator types them, against a fake node with scripted responses.
use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use super::*;
use orbweb_testing::jwt;
use orbweb_transport::{NodeCredentials, OperatorPem, SERVER_NAME, Secret};

#[expect(clippy::duplicate_mod, reason = "the tests of `node` also use it to create certificates")]
#[path = "../cluster/transport/tests/ca.rs"]
mod ca;
mod config;
mod doctor;
mod drain;
mod manual;
mod missing_values;
mod restore;
mod token;

/// The secret that signs test tokens.
const HMAC: &str = "0123456789abcdef0123456789abcdef";

/// Runs a command, and returns its exit code and output, or its error.
fn orbweb(line: &str) -> Result<(ExitCode, String), String> {
    orbweb_with_env(&[], line)
}

fn orbweb_with_env(environment: &[(&str, &str)], line: &str) -> Result<(ExitCode, String), String> {
    let environment = environment.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
    let env = ProcessEnv { environment: environment.collect(), hostname: "web-1".to_owned() };
    let args = ["orbweb"].into_iter().chain(line.split_whitespace());
    let cli = Cli::try_parse_from(args).map_err(|error| error.to_string())?;
    let mut out = Vec::new();
    let code = execute(cli, &env, &mut out).map_err(|error| format!("{error:#}"))?;
    Ok((code, String::from_utf8(out).expect("text")))
}

fn temp_file(text: &str) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(text.as_bytes()).expect("a writable file");
    file
}

/// Starts a fake node that serves these responses at these paths, and refuses wrong API keys.
fn fake_node(responses: &[(&str, u16, Value)]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound");
    let responses: BTreeMap<String, (u16, String)> = responses
        .iter()
        .map(|(path, status, body)| ((*path).to_owned(), (*status, body.to_string())))
        .collect();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("a connection");
            let mut request = Vec::new();
            let mut byte = [0];
            while !request.ends_with(b"\r\n\r\n") && stream.read(&mut byte).unwrap_or(0) > 0 {
                request.push(byte[0]);
            }
            let request = String::from_utf8_lossy(&request).to_ascii_lowercase();
            let path = request.split(' ').nth(1).unwrap_or_default();
            let unknown = (404, "{}".to_owned());
            let denied =
                (401, json!({"error": {"code": 101, "message": "unauthorized"}}).to_string());
            let is_authorized = !path.starts_with("/api") || request.contains("x-api-key: right");
            let (status, body) =
                if is_authorized { responses.get(path).unwrap_or(&unknown) } else { &denied };
            let length = body.len();
            let head = format!(
                "HTTP/1.1 {status} x\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n"
            );
            // The request body isn't read, so the client may disconnect early.
            let _ = stream.write_all(format!("{head}{body}").as_bytes());
        }
    });
    address
}

/// Returns the JSON status report of a node. `view` is the hash of its view.
fn report(name: &str, state: &str, view: &str) -> Value {
    json!({
        "name": name, "incarnation": "1a2b3c4d000000000000000000000001", "state": state,
        "serving": "full", "client_url": format!("http://{name}:8000"), "link_address": "10.0.0.1:7400",
        "slots_owned": 5461, "slots_claiming": 3, "slots_under_replicated": 0,
        "slots_unrepaired": 0, "slots_astray": 0, "changes_uncommitted": 0, "links": 2, "link_versions": {"1": 2}, "connections": 1200, "uptime_s": 3725,
        "version": "0.1.0", "view_hash": view,
    })
}

/// Returns the fake node's response to a successful readiness check.
fn ready() -> (&'static str, u16, Value) {
    ("/readyz", 200, json!({"ready": true, "reasons": []}))
}

#[test]
fn serve_flags_work_with_and_without_the_subcommand() {
    for line in ["--join a --dev", "serve --join a --dev"] {
        let error = orbweb(line).expect_err("there is no secret");
        assert!(
            error.contains("`join` (flag --join)") && error.contains("orbweb secret"),
            "{error}"
        );
    }
    assert!(orbweb("--joyn a").expect_err("no such flag").contains("--join"));
    let error = orbweb("--dev --listen 0.0.0.0:1").expect_err("dev is for loopback");
    assert!(error.contains("--dev-anywhere"), "{error}");
    assert!(orbweb("--set copies").expect_err("no value").contains("KEY=VALUE"));
}

#[test]
fn the_banner_shows_where_to_connect() {
    let config =
        |line: &str| match Cli::try_parse_from(["orbweb"].into_iter().chain(line.split(' '))) {
            Ok(cli) => cli.serve.load(&ProcessEnv::default()).expect("a valid configuration"),
            Err(error) => panic!("{error}"),
        };
    let standalone = serve::banner(&config("--name n1 --dev"));
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(
        standalone,
        format!(
            "Orbweb {version}, node n1\n  clients  ws://127.0.0.1:8000/connection/websocket\n  \
             API      http://127.0.0.1:8000/api (disabled: no `api.keys`)\n  \
             demo     http://127.0.0.1:8000/demo\n  peers    none (standalone)\n  \
             data     none (a restart keeps nothing)\n"
        )
    );
    let clustered =
        serve::banner(&config("--secret-file x --join a --join b:1 --listen 127.0.0.1:0"));
    assert!(
        clustered.contains("a free port")
            && clustered.contains("0.0.0.0:7400 (UDP), joining a:7400, b:1")
            && clustered.ends_with("/orbweb-data/port-0\n")
    );
}

#[test]
fn secrets_are_32_random_bytes() {
    let generate = || orbweb("secret").expect("a secret").1;
    let (one, other) = (generate(), generate());
    assert_eq!(STANDARD.decode(one.trim()).expect("base64").len(), 32);
    assert_ne!(one, other);
}

#[test]
fn tokens_carry_their_claims_and_are_signed() {
    let config = temp_file(&format!("[token]\nhmac_secret = \"{HMAC}\""));
    let path = config.path().display();
    let line = format!(
        "token --config {path} --user alice --ttl 5m --info {{\"n\":1}} --channel a --channel b"
    );
    let token = orbweb(&line).expect("a token").1;
    let [header, claims] = [0, 1].map(|index| {
        let part = URL_SAFE_NO_PAD.decode(token.split('.').nth(index).expect("three parts"));
        String::from_utf8(part.expect("base64url")).expect("text")
    });
    let signed_with = |key: &str| jwt::hs256_with_header(key.as_bytes(), &header, &claims);
    assert_eq!(token.trim(), signed_with(HMAC));
    assert!(header.contains(r#""alg":"HS256""#), "{header}");
    let claims: Value = serde_json::from_str(&claims).expect("JSON");
    assert!(claims["exp"].as_u64() > Some(orbweb_protocol::time::wall_time().as_secs()));
    assert_eq!((&claims["sub"], &claims["info"]), (&json!("alice"), &json!({"n": 1})));
    assert_eq!(claims["channels"], json!(["a", "b"]));
    assert_eq!(claims["exp"].as_u64(), claims["iat"].as_u64().map(|iat| iat + 300));
    assert_ne!(token.trim(), signed_with("another key of the same length!!"));
}

#[test]
fn tokens_need_a_secret() {
    let error = orbweb("token --user alice").expect_err("no secret");
    assert!(error.contains("`token.hmac_secret` is not set"), "{error}");
    let secret = [("ORBWEB_TOKEN_HMAC_SECRET", HMAC)];
    assert!(orbweb_with_env(&secret, "token --user alice").is_ok());
    let error = orbweb_with_env(&secret, "token --user alice --info {").expect_err("no JSON");
    assert!(error.contains("--info is not JSON"), "{error}");
    let (key, short) = (temp_file(&format!("{HMAC}\r\n")), temp_file("short"));
    let from = |key: &tempfile::NamedTempFile| {
        let path = key.path().to_str().expect("UTF-8");
        orbweb_with_env(&[("ORBWEB_TOKEN_HMAC_SECRET_FILE", path)], "token --user alice")
    };
    assert!(from(&key).is_ok());
    assert!(from(&short).expect_err("a short key").contains("at least 32 bytes"));
}

#[test]
fn health_checks_need_no_key() {
    let up = fake_node(&[ready()]);
    let (code, text) = orbweb(&format!("status --ready --node {up}")).expect("a response");
    assert_eq!((code, text), (ExitCode::SUCCESS, format!("http://{up} is ready\n")));
    let (code, text) = orbweb(&format!("status --node {up}")).expect("a response");
    assert!(code == ExitCode::SUCCESS && text.contains("give a key"));
    let not_ready = json!({"ready": false, "reasons": ["no link to a peer yet", "joining"]});
    let joining = fake_node(&[("/readyz", 503, not_ready)]);
    let (code, text) = orbweb(&format!("status --ready --node {joining}")).expect("a response");
    assert_eq!(code, ExitCode::FAILURE);
    assert_eq!(text, format!("http://{joining} is not ready: no link to a peer yet; joining\n"));
}

#[test]
fn status_shows_the_version_of_each_node_during_an_upgrade() {
    let mut nodes = [report("n1", "up", "aa"), report("n2", "up", "aa")];
    nodes[1]["version"] = env!("CARGO_PKG_VERSION").into();
    let address = fake_node(&[ready(), ("/api/status", 200, json!({"result": {"nodes": nodes}}))]);
    let (code, text) =
        orbweb(&format!("status --node {address} --api-key right")).expect("a table");
    assert_eq!(code, ExitCode::SUCCESS);
    for (name, version) in [("n1", "0.1.0"), ("n2", env!("CARGO_PKG_VERSION"))] {
        assert!(text.lines().any(|row| row.starts_with(name) && row.contains(version)), "{text}");
    }
}

#[test]
fn a_node_that_does_not_respond_is_an_error() {
    let free = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = free.local_addr().expect("bound");
    drop(free);
    let error = orbweb(&format!("status --node {address}")).expect_err("nothing is listening");
    assert!(error.contains("does not respond"), "{error}");
    let other = fake_node(&[("/readyz", 200, json!("hello"))]);
    let error = orbweb(&format!("status --node {other}")).expect_err("not an Orbweb node");
    assert!(error.contains("is not an Orbweb node"), "{error}");
}

#[test]
fn status_shows_nodes_and_where_they_disagree() {
    let mut mixed = report("node-2", "up", "bb");
    mixed["link_versions"] = json!({"1": 1, "2": 1});
    let mut silent = report("n3", "silent", "");
    silent["link_versions"] = json!({});
    let nodes = json!([report("n1", "up", "aa"), mixed, silent]);
    let address = fake_node(&[ready(), ("/api/status", 200, json!({"result": {"nodes": nodes}}))]);
    let (code, text) =
        orbweb(&format!("status --node {address} --api-key right")).expect("a response");
    assert_eq!(code, ExitCode::SUCCESS);
    let text = text.replace(&format!("http://{address} is ready\n"), "");
    assert_eq!(
        text,
        "\
NAME    INCARNATION  STATE   SERVING  SLOTS   UNDER-REPLICATED  LINKS  PROTOCOL      CONNS  UPTIME    VERSION  ADDRESSES (clients, peers)
n1      1a2b3c4d     up      full     5461+3  0                 2      1             1200   1h 2m 5s  0.1.0    http://n1:8000, 10.0.0.1:7400
node-2  1a2b3c4d     up      full     5461+3  0                 2      1 (1), 2 (1)  1200   1h 2m 5s  0.1.0    http://node-2:8000, 10.0.0.1:7400
n3      1a2b3c4d     silent  full     5461+3  0                 2      -             1200   1h 2m 5s  0.1.0    http://n3:8000, 10.0.0.1:7400
critical: n3 doesn't respond
warning: nodes disagree on the view, so some have lost contact: n1 / node-2
"
    );
    let key = [("ORBWEB_API_KEYS", "right-and-long-enough,other-and-long-enough")];
    let (_, text) =
        orbweb_with_env(&key, &format!("status --json --node {address}")).expect("a response");
    let document: Value = serde_json::from_str(&text).expect("JSON");
    assert_eq!((&document["ready"], &document["views_agree"]), (&json!(true), &json!(false)));
    assert_eq!(document["nodes"], nodes);
    let keys = temp_file("# of the shop\nright-and-long-enough\n");
    let key = [("ORBWEB_API_KEYS_FILE", keys.path().to_str().expect("UTF-8"))];
    assert!(
        orbweb_with_env(&key, &format!("status --node {address}"))
            .expect("a response")
            .1
            .contains("n3")
    );
    let error =
        orbweb(&format!("status --node {address} --api-key wrong")).expect_err("a wrong key");
    assert!(error.contains("unauthorized"), "{error}");
}

#[test]
fn status_reports_a_member_that_has_not_returned_after_a_restart_of_all_nodes() {
    for (missing_s, is_reported) in [(299, false), (300, true)] {
        let mut node = report("n1", "up", "aa");
        let missing = json!([{"id": "0000002a", "name": "n2", "missing_s": missing_s}]);
        node["quorum"] = json!({"majority": true, "members": 3, "counted": true, "blocked": false, "missing": missing});
        let status = json!({"result": {"nodes": [node]}});
        let address = fake_node(&[ready(), ("/api/status", 200, status)]);

        let (_, text) =
            orbweb(&format!("status --node {address} --api-key right")).expect("a response");
        assert_eq!(text.contains("critical: n2 doesn't run, but quorums count it"), is_reported);
    }
}

#[test]
fn status_warns_of_missing_replicas() {
    let mut degraded = report("n1", "up", "aa");
    degraded["serving"] = "degraded".into();
    degraded["slots_under_replicated"] = 7.into();
    degraded["missing"] = json!(["n2", "n4"]); // n2 is back, but not yet up
    let mut repairing = report("n2", "up", "aa");
    repairing["slots_under_replicated"] = 9.into();
    repairing["slots_unrepaired"] = 2.into(); // The others wait for their registration.
    let mut orphaned = report("n3", "up", "aa");
    orphaned["slots_astray"] = 5.into();
    for (node, copies) in [(&mut degraded, 3), (&mut repairing, 2), (&mut orphaned, 3)] {
        node["copies_set"] = copies.into();
    }
    let nodes = json!([degraded, repairing, orphaned]);
    let address = fake_node(&[ready(), ("/api/status", 200, json!({"result": {"nodes": nodes}}))]);
    let (_, text) =
        orbweb(&format!("status --node {address} --api-key right")).expect("a response");
    let (_, warnings) = text.split_once("critical: ").expect("a warning");
    assert_eq!(
        warnings,
        "n4 disappeared without leaving the cluster: restart it, or run `orbweb forget n4`\n\
         critical: n3 may have the only replica of data in 5 slots: don't stop it yet\n\
         warning: n1 is degraded: it acknowledges with fewer replicas\n\
         warning: n1 has too few replicas of 7 slots: add nodes\n\
         warning: n2 has too few replicas of 9 slots: repairing 9 slots\n\
         warning: nodes have different values of `copies`, and the smallest applies: 2 on n2; 3 on n1, n3\n"
    );
}

#[test]
fn owner_shows_the_slot_and_nodes_of_a_key() {
    let n = |name: &str| json!({"name": name, "incarnation": "1a2b3c4d000000000000000000000001"});
    let location = json!({"slot": 5808, "owner": n("n1"), "successors": [n("n2"), n("n3")]});
    let address = fake_node(&[("/api/owner", 200, json!({"result": location}))]);
    let line = format!("owner alice --node {address} --api-key right");
    let (_, text) = orbweb(&line).expect("a response");
    assert_eq!(
        text,
        "slot        5808\nowner       n1@1a2b3c4d\nsuccessors  n2@1a2b3c4d, n3@1a2b3c4d\n"
    );
    let (_, text) = orbweb(&format!("{line} --json")).expect("a response");
    assert_eq!(serde_json::from_str::<Value>(&text).expect("JSON"), location);
    let error = orbweb(&format!("owner alice --node {address}")).expect_err("no key");
    assert!(error.contains("needs a key"), "{error}");
}

#[test]
fn the_demo_accepts_a_duration_and_a_node_count() {
    assert!(Cli::try_parse_from(["orbweb", "demo", "--nodes", "5", "--for", "30s"]).is_ok());
    for invalid in [["--nodes", "0"], ["--nodes", "21"], ["--for", "soon"]] {
        let line = ["orbweb", "demo"].into_iter().chain(invalid);
        assert!(Cli::try_parse_from(line).is_err(), "{invalid:?} was accepted");
    }
}
