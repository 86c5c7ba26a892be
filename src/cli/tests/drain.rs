//! Tests of `orbweb drain` and `orbweb status --wait`, against a fake node with scripted responses.
use super::*;

/// Returns the result of `orbweb drain` for a node that left with this many slots and connections.
fn drained(slots_left: u32, connections_left: u32) -> (ExitCode, String) {
    let outcome = json!({"slots_left": slots_left, "connections_left": connections_left});
    let address = fake_node(&[("/api/drain", 200, json!({ "result": outcome }))]);
    let line = format!("drain --node {address} --api-key right");
    let (code, text) = orbweb(&line).expect("a response");
    (code, text.replace(&address.to_string(), "n1"))
}

#[test]
fn the_exit_code_of_drain_shows_whether_other_nodes_took_over() {
    assert_eq!(drained(0, 0), (ExitCode::SUCCESS, "http://n1 has left\n".to_owned()));
    let with_disconnects = "http://n1 has left; 2 clients were forcibly disconnected\n";
    assert_eq!(drained(0, 2), (ExitCode::SUCCESS, with_disconnects.to_owned()));
    let with_slots_left = "http://n1 has left, and no other node took over 7 of its slots\n";
    assert_eq!(drained(7, 0), (ExitCode::from(3), with_slots_left.to_owned()));
}

#[test]
fn drain_needs_a_key_and_a_node_that_knows_the_method() {
    let address =
        fake_node(&[("/api/drain", 200, json!({"error": {"message": "method not found"}}))]);
    let error = orbweb(&format!("drain --node {address}")).expect_err("no key");
    assert!(error.contains("needs a key"), "{error}");
    let error =
        orbweb(&format!("drain --node {address} --api-key right")).expect_err("an old node");
    assert!(error.contains("method not found"), "{error}");
}

#[test]
fn a_drain_timeout_reports_that_the_node_is_still_leaving() {
    // Connections wait in this listener's accept queue and get no response.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = silent.local_addr().expect("bound");
    let line = format!("drain --node {address} --api-key right --timeout 50ms");
    let (code, text) = orbweb(&line).expect("no error");
    assert_eq!(code, ExitCode::from(4));
    assert!(text.contains("hasn't left after 50ms"), "{text}");
}

#[test]
fn status_waits_until_the_node_is_ready_or_the_timeout_expires() {
    let up = fake_node(&[ready()]);
    let wait = |node, extra_flags: &str| {
        orbweb(&format!("status --ready --wait ready --node {node} {extra_flags}"))
    };
    let (code, _) = wait(up, "").expect("a response");
    assert_eq!(code, ExitCode::SUCCESS);
    let not_ready = json!({"ready": false, "reasons": ["joining"]});
    let joining = fake_node(&[("/readyz", 503, not_ready)]);
    // On a busy machine, the timeout may expire before the node responds.
    let responded = (0..500).find_map(|_| wait(joining, "--timeout 10ms").ok());
    let (code, text) = responded.expect("a response");
    assert!(code == ExitCode::FAILURE && text.contains("joining"), "{text}");
    for (extra_flags, expected) in [("--timeout soon", "soon"), ("--timeout 25h", "at most 1day")] {
        let error = wait(up, extra_flags).expect_err("an invalid duration");
        assert!(error.contains(expected), "{error}");
    }
    let error = orbweb("status --timeout 1s").expect_err("there is nothing to wait for");
    assert!(error.contains("--wait"), "{error}");
}
