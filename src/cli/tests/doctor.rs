//! Tests of `orbweb doctor`, `orbweb publish` and `orbweb tail`, against a fake node with scripted responses.
use super::*;

/// Returns a node report that includes the diagnostics for `orbweb doctor`.
fn report_with_diagnostics(name: &str, linked: &[&str]) -> Value {
    let mut report = report(name, "up", "aa");
    let link = |to: &&str| json!({"to": to, "rtt_us": 200, "packet_bytes": 1452});
    report["data_behind_s"] = json!(0);
    report["checkup"] = json!({
        "clock_ms": 1_000_000, "heard_ms": 1_000_001, "clients_max": 9, "clients_reachable": 9,
        "certificates": {"tls.cert (node)": 90 * 86_400}, "links": linked.iter().map(link).collect::<Vec<_>>(),
        "lifelines": 2, "unreached": [], "settings": {"secret": "5e", "token": "70"},
    });
    report
}

/// Returns the problems that `orbweb doctor` finds in these nodes, excluding configuration problems.
fn doctor_problems(nodes: &[Value]) -> Vec<String> {
    let address = fake_node(&[ready(), ("/api/status", 200, json!({"result": {"nodes": nodes}}))]);
    let (code, text) =
        orbweb(&format!("doctor --node {address} --api-key right")).expect("a response");
    let problems: Vec<String> =
        text.lines().filter_map(|line| line.strip_prefix("FAIL   ")).map(str::to_owned).collect();
    assert_eq!(text.matches("\n       -> ").count(), problems.len(), "each has a remedy: {text}");
    assert_eq!(code == ExitCode::SUCCESS, problems.is_empty(), "{text}");
    problems
}

fn healthy_cluster() -> [Value; 3] {
    [
        report_with_diagnostics("n1", &["n2", "n3"]),
        report_with_diagnostics("n2", &["n1", "n3"]),
        report_with_diagnostics("n3", &["n1", "n2"]),
    ]
}

#[test]
fn a_healthy_cluster_has_no_problems() {
    assert_eq!(doctor_problems(&healthy_cluster()), [""; 0]);
}

#[test]
fn each_problem_is_reported_with_the_affected_node() {
    let cases: [(&str, Value, &str); 12] = [
        ("/serving", "no".into(), "nodes: n2 sees too few nodes and acknowledges nothing"),
        ("/slots_under_replicated", 3.into(), "replication: 3 slots of n2 have too few replicas"),
        ("/state", "silent".into(), "nodes: n2 doesn't respond to n1"),
        (
            "/checkup/clock_ms",
            1_065_001.into(),
            "clocks: the clock of n2 is 1m 5s ahead of that of n1",
        ),
        (
            "/checkup/clients_reachable",
            7.into(),
            "open files: n2 has file descriptors for 7 clients, and `client.connections_max` is 9",
        ),
        (
            "/checkup/certificates/tls.cert (node)",
            7_230.into(),
            "certificates: the certificate tls.cert (node) of n2 expires in 2h",
        ),
        (
            "/checkup/settings/token",
            "71".into(),
            "settings: `token` differs between nodes: n1, n3 / n2",
        ),
        (
            "/checkup/links/1/packet_bytes",
            1_200.into(),
            "path MTU: from n2 to n3 only packets of 1200 bytes get through",
        ),
        (
            "/checkup/lifelines",
            1.into(),
            "liveness connections: n2 has links to 2 nodes and TCP connections to 1: it detects some node failures late",
        ),
        ("/data_behind_s", 70.into(), "disks: n2 has written nothing to `data_dir` for 70 s"),
        ("/slots_astray", 4.into(), "replication: n2 may have the only replica of data in 4 slots"),
        (
            "/version",
            "0.2.0".into(),
            "versions: nodes run different versions: 0.1.0: n1, n3 / 0.2.0: n2",
        ),
    ];
    for (field, value, problem) in cases {
        let mut nodes = healthy_cluster();
        *nodes[1].pointer_mut(field).expect(field) = value;
        assert_eq!(doctor_problems(&nodes), [problem], "{field}");
    }
}

#[test]
fn one_slot_is_reported_in_the_singular() {
    for (field, problem) in [
        ("slots_under_replicated", "replication: 1 slot of n2 has too few replicas"),
        ("slots_astray", "replication: n2 may have the only replica of data in 1 slot"),
    ] {
        let mut nodes = healthy_cluster();
        nodes[1][field] = 1.into();
        assert_eq!(doctor_problems(&nodes), [problem]);
    }
}

#[test]
fn a_warning_that_an_older_node_has_logged_is_a_problem_only_if_users_are_affected() {
    let mut nodes = healthy_cluster();
    nodes[1]["checkup"]["logged"] = json!({
        "client.refused:token_key": "a", "port.refused:tls": "b", "link.refused": "c", "client.refused:files": "d",
    });
    assert_eq!(doctor_problems(&nodes), ["capacity: no more clients can connect on n2 (d)"]);
}

#[test]
fn a_member_that_one_node_knows_only_by_its_hash_gets_its_name_from_the_others() {
    let unnamed = |name: &str| {
        let hash = orbweb_protocol::membership::NameHash::of(&name.parse().expect("a name"));
        json!({"id": orbweb_api::MissingMember::id_of(hash), "missing_s": 1})
    };
    let mut nodes = healthy_cluster();
    let missing = ["n2", "n4"].map(unnamed);
    nodes[0]["quorum"] = json!({"majority": false, "members": 4, "counted": true, "blocked": true, "missing": missing});
    nodes[1]["missing"] = json!(["n4"]);
    assert_eq!(doctor_problems(&nodes), ["quorum: there is no quorum without n4"]);

    nodes[1]["state"] = "silent".into();
    assert_eq!(doctor_problems(&nodes)[1], "quorum: there is no quorum without n2, n4");
}

#[test]
fn different_replication_factors_are_reported() {
    let mut nodes = healthy_cluster();
    (nodes[0]["copies_set"], nodes[1]["copies_set"]) = (3.into(), 2.into());
    let problem = "replication: nodes have different values of `copies`: 2, 3";
    assert_eq!(doctor_problems(&nodes), [problem]);
}

#[test]
fn nodes_that_cannot_reach_each_other_are_reported_with_the_cause() {
    let mut nodes = [
        report_with_diagnostics("n1", &["n2"]),
        report_with_diagnostics("n2", &["n1", "n3"]),
        report_with_diagnostics("n3", &["n2"]),
    ];
    let unreachable = "10.0.0.3:7400 doesn't answer by UDP; open UDP port 7400";
    nodes[0]["checkup"]["unreached"] = json!([unreachable]);
    assert_eq!(
        doctor_problems(&nodes),
        [
            "links: seen from n1: 10.0.0.3:7400 doesn't answer by UDP",
            "links: n1 and n3 can't reach each other"
        ]
    );
}

#[test]
fn a_one_way_firewall_rule_is_reported_with_its_direction() {
    let closed = json!([{"from": "n3", "to": "n1", "address": "10.0.0.1:7400"}]);
    let address = fake_node(&[
        ready(),
        ("/api/status", 200, json!({"result": {"nodes": healthy_cluster()}})),
        ("/api/closed_ports", 200, json!({"result": {"closed": closed}})),
    ]);
    let (code, text) =
        orbweb(&format!("doctor --node {address} --api-key right")).expect("a response");
    assert_eq!(code, ExitCode::FAILURE);
    let problem =
        "FAIL   ports: n3 can't open a UDP connection to n1 at 10.0.0.1:7400\n       -> let";
    assert!(text.contains(problem) && text.contains("1 problem found"), "{text}");
}

#[test]
fn api_keys_are_compared_between_the_nodes_that_report_them() {
    // n2 runs an older version.
    let mut nodes = healthy_cluster();
    nodes[0]["checkup"]["api_keys_fingerprint"] = "a1".into();
    nodes[2]["checkup"]["api_keys_fingerprint"] = "a1".into();
    assert_eq!(doctor_problems(&nodes), [""; 0]);
    nodes[2]["checkup"]["api_keys_fingerprint"] = "a2".into();
    assert_eq!(doctor_problems(&nodes), ["settings: `api.keys` differs between nodes: n1 / n3"]);
    nodes[2]["checkup"]["settings"]["api"] = "b2".into();
    assert_eq!(doctor_problems(&nodes), ["settings: `api` differs between nodes: n1, n2 / n3"]);
    nodes[2]["checkup"]["settings"] = json!({"secret": "5f"});
    assert_eq!(doctor_problems(&nodes), ["settings: nodes have different secrets: n1, n2 / n3"]);
}

#[test]
fn other_settings_are_not_compared_during_a_secret_rotation() {
    let mut nodes = healthy_cluster();
    nodes[2]["checkup"]["settings"] = json!({"secret": "5f", "token": "aa"});
    assert_eq!(doctor_problems(&nodes), ["settings: nodes have different secrets: n1, n2 / n3"]);
}

#[test]
fn the_doctor_checks_the_configuration_without_a_node() {
    let free = TcpListener::bind("127.0.0.1:0").expect("a free port").local_addr().expect("bound");
    let config = temp_file(&format!("listen = \"{free}\"\n[channels]\nhistory_size = 5\n"));
    let (code, text) =
        orbweb(&format!("doctor --config {}", config.path().display())).expect("a diagnosis");
    assert_eq!(code, ExitCode::FAILURE);
    assert!(text.starts_with("FAIL   configuration: ") && text.contains("history_ttl"), "{text}");
    let config = temp_file(&format!("listen = \"{free}\"\n[client]\nallow_anonymous = true\n"));
    let (_, text) =
        orbweb(&format!("doctor --config {}", config.path().display())).expect("a diagnosis");
    assert!(
        text.starts_with("ok     configuration: ") && text.contains("does not respond"),
        "{text}"
    );
}

#[test]
fn a_message_is_json_or_plain_text() {
    let address = fake_node(&[(
        "/api/publish",
        200,
        json!({"result": {"offset": 7, "epoch": "x", "copies": 2}}),
    )]);
    let publish =
        |data: &str| orbweb(&format!("publish chat:a {data} --node {address} --api-key right"));
    for data in ["hello", "{\"a\":1}", "-5"] {
        let (_, text) = publish(data).expect("published");
        assert_eq!(text, "published to chat:a at offset 7, stored on 2 nodes\n");
    }
    let error = publish("{\"a\":").expect_err("half an object");
    assert!(error.contains("neither JSON nor plain text"), "{error}");
}

#[test]
fn tail_reports_why_a_node_refuses_the_stream() {
    let refused = json!({"error": {"code": 102, "message": "unknown channel"}});
    let address = fake_node(&[("/api/tail?channel=a%3ab", 200, refused)]);
    let error =
        orbweb(&format!("tail a:b --node {address} --api-key right")).expect_err("no channel");
    assert!(error.contains("unknown channel"), "{error}");
}
