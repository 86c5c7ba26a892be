//! Tests of `status`, `doctor` and `give-up-values` for slots whose latest values are on unreachable nodes.
use super::*;

#[test]
fn status_and_doctor_add_up_the_slots_and_name_the_nodes_and_the_command() {
    let mut nodes = ["n1", "n2", "n3"].map(|name| report(name, "up", "aa"));
    nodes[0]["missing_values"] = json!({"waiting": 3, "abandoned": 0, "nodes": ["n5"]});
    nodes[1]["missing_values"] = json!({"waiting": 4, "abandoned": 1, "nodes": ["n4", "n5"]});
    let address = fake_node(&[ready(), ("/api/status", 200, json!({"result": {"nodes": nodes}}))]);
    for command in ["status", "doctor"] {
        let (_, text) =
            orbweb(&format!("{command} --node {address} --api-key right")).expect(command);
        assert!(
            text.contains("the values of 7 slots are unavailable and waiting for n4, n5"),
            "{text}"
        );
        assert!(text.contains("1 slot resumed without the latest values"), "{text}");
        assert_eq!(text.matches("`orbweb give-up-values`").count(), 2, "{text}");
    }
}

#[test]
fn the_command_reports_what_it_has_given_up() {
    let cases = [
        (0, 0, vec![], ExitCode::SUCCESS, "no slot waits for missing replicas; if revocations"),
        (7, 0, vec![], ExitCode::SUCCESS, "gave up 7 slots that waited for n4: the latest values"),
        (0, 2, vec![], ExitCode::SUCCESS, "cleared the warning about 2 slots"),
        (0, 0, vec!["n2"], ExitCode::FAILURE, "no response from n2"),
    ];
    for (waiting, abandoned, missing, code, expected) in cases {
        let slots = json!({"waiting": waiting, "abandoned": abandoned, "nodes": ["n4"]});
        let response = json!({"result": {"slots": slots, "missing": missing}});
        let address = fake_node(&[("/api/give_up_values", 200, response)]);
        let (exit, text) = orbweb(&format!("give-up-values --node {address} --api-key right"))
            .expect("a response");
        assert!(exit == code && text.starts_with(expected) && text.lines().count() == 1, "{text}");
    }
}
