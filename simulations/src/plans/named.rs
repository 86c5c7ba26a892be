//! Plans that show a fault which users have met, each as a test.
use super::verdict::Anomaly;

/// A name, the anomaly that the plan showed, and the plan.
const NAMED: &[(&str, Anomaly, &str)] = &[
    ("holders_are_cut_off", Anomaly::CounterNotLinearizable, "5 majority: pause ab 15s outside"),
    ("lock_is_given_twice", Anomaly::LockNotLinearizable, "5 majority: cut ab 15s both"),
    (
        "small_part_restarts",
        Anomaly::SmallPartServes,
        "5 majority: cut cd 6s nobody; +crash cd 15s both",
    ),
    (
        "restarted_node_makes_a_second_majority",
        Anomaly::SmallPartServes,
        "5 majority: cut de 15s nobody; +kill c 1s nobody; cut ab 15s both",
    ),
    ("deleted_value_comes_back", Anomaly::DeletedValueIsBack, "3 majority: pause a 300s outside"),
    (
        "counter_goes_back",
        Anomaly::CounterNotLinearizable,
        "3 majority: cut a 6s inside; +cut b 6s inside; cut b 15s nobody",
    ),
    ("half_a_transaction_stays", Anomaly::HalfTransaction, "3 majority: cut a 15s both"),
    (
        "lone_node_serves_after_a_restart",
        Anomaly::SmallPartServes,
        "3 serve: restart c 6s nobody; cut a 15s nobody",
    ),
    ("disks_come_back_late", Anomaly::ValueIsLost, "4 serve disks: kill ab 300s nobody"),
];

/// The plans that still show their anomaly. Take a name off when its fault is mended.
const KNOWN_FAULTS: &[&str] = &[
    "holders_are_cut_off",
    "lock_is_given_twice",
    "deleted_value_comes_back",
    "counter_goes_back",
    "half_a_transaction_stays",
    "disks_come_back_late",
];

/// The seeds of each plan. They decide when nodes notice a fault.
const SEEDS: u64 = 4;

#[test]
fn named_plans_pass_unless_their_fault_is_known() {
    let mut wrong = Vec::new();
    for (name, anomaly, text) in NAMED {
        let plan = text.parse().unwrap();
        let mut runs = (0..SEEDS).map(|seed| (seed, super::run(&plan, seed, Default::default())));
        if KNOWN_FAULTS.contains(name) {
            let shows = runs.any(|(_, anomalies)| anomalies.contains_key(anomaly));
            wrong.extend((!shows).then(|| format!("{name} no longer shows {anomaly:?}")));
        } else if let Some((seed, anomalies)) = runs.find(|(_, anomalies)| !anomalies.is_empty()) {
            wrong.push(format!("{name}: --plan '{text}' --seed {seed}: {anomalies:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
