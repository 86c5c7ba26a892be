//! Tests of which side of a network partition may serve.
use super::*;
use crate::cluster::view::Member;
use orbweb_protocol::ids::NodeId;

/// Nodes with single-letter names. Each receives the gossip of the others on its side.
struct Nodes {
    quorums: BTreeMap<char, Quorum>,
    leaving: String,
    seeds: String,
    now: Millis,
}

impl Nodes {
    fn new(names: &str) -> Self {
        let quorums = names.chars().map(|name| (name, Quorum::default())).collect();
        Self { quorums, leaving: String::new(), seeds: names.to_owned(), now: Millis(0) }
    }

    /// Each node observes its own side. Returns the names of the nodes that may serve.
    fn observe(&mut self, sides: &[&str]) -> String {
        let gossip: BTreeMap<char, BTreeSet<Names>> =
            self.quorums.iter().map(|(name, quorum)| (*name, quorum.stable.clone())).collect();
        let mut serving = String::new();
        for side in sides {
            let id = |name: char| NodeId {
                name: name.to_string().parse().unwrap(),
                incarnation: Incarnation(name as u128),
            };
            let (leaving, up): (Vec<char>, Vec<char>) =
                side.chars().partition(|name| self.leaving.contains(*name));
            let leaving: Vec<NodeName> = leaving.into_iter().map(|name| id(name).name).collect();
            let view = View::new(up.into_iter().map(|name| Member { id: id(name), weight: 1 }));
            let gossiped: Vec<_> =
                side.chars().map(|name| (id(name).incarnation, &gossip[&name])).collect();
            for name in side.chars() {
                let observation = QuorumObservation {
                    me: id(name).incarnation,
                    stalled: false,
                    view: &view,
                    leaving: &leaving,
                    missing_seeds: self.seeds.chars().filter(|seed| !side.contains(*seed)).count(),
                    gossiped: &gossiped,
                };
                if self.quorums.get_mut(&name).unwrap().observe(self.now, observation) {
                    serving.push(name);
                }
            }
        }
        serving
    }

    fn restart(&mut self, names: &str) {
        self.quorums.extend(names.chars().map(|name| (name, Quorum::default())));
    }

    /// Repeats the same observation for `ms`. Returns the nodes that may serve afterwards.
    fn observe_for(&mut self, ms: u64, sides: &[&str]) -> String {
        for _ in 0..ms / 100 {
            self.observe(sides);
            self.now = self.now + 100;
        }
        self.observe(sides)
    }
}

#[test]
fn only_the_majority_serves_and_all_do_when_the_partition_heals() {
    let mut nodes = Nodes::new("abcde");
    assert_eq!(nodes.observe(&["abcde"]), "abcde");
    for sides in [["abc", "de"], ["ab", "cde"]] {
        let majority = sides.into_iter().find(|side| side.len() == 3).unwrap();
        assert_eq!(nodes.observe_for(5_000, &sides), majority);
        assert_eq!(nodes.observe(&["abcde"]), "abcde");
    }
    assert_eq!(nodes.observe_for(60_000, &["ab", "cd", "e"]), "");
    assert_eq!(nodes.observe(&["abcde"]), "abcde");
}

#[test]
fn neither_side_of_an_even_partition_serves() {
    let mut nodes = Nodes::new("abcd");
    nodes.observe(&["abcd"]);
    assert_eq!(nodes.observe_for(60_000, &["ab", "cd"]), "");
}

#[test]
fn nodes_may_die_one_after_the_other_until_two_are_left() {
    let mut nodes = Nodes::new("abcde");
    nodes.observe(&["abcde"]);
    for remaining in ["abcd", "abc", "ab"] {
        assert_eq!(nodes.observe_for(STABLE_AFTER_MS + 200, &[remaining]), remaining);
    }
    assert_eq!(nodes.observe_for(60_000, &["a"]), "");
}

#[test]
fn graceful_leaves_never_cost_the_quorum() {
    let mut nodes = Nodes::new("abcde");
    nodes.observe(&["abcde"]);
    for (leaver, remaining) in [('e', "abcd"), ('d', "abc"), ('c', "ab"), ('b', "a")] {
        nodes.leaving = leaver.to_string();
        assert_eq!(
            nodes.observe(&[&format!("{remaining}{leaver}")]),
            format!("{remaining}{leaver}")
        );
        assert_eq!(nodes.observe(&[remaining]), remaining);
    }
}

#[test]
fn a_rolling_restart_changes_nothing() {
    let mut nodes = Nodes::new("abcde");
    nodes.observe(&["abcde"]);
    for name in "abcde".chars() {
        nodes.leaving = name.to_string();
        nodes.observe(&["abcde"]);
        nodes.leaving.clear();
        nodes.quorums.insert(name, Quorum::default());
        assert_eq!(nodes.observe_for(200, &["abcde"]), "abcde");
    }
    assert_eq!(nodes.observe(&["ab", "cde"]), "cde");
}

#[test]
fn a_node_that_restarts_in_the_minority_learns_that_it_is_in_the_minority() {
    let mut nodes = Nodes::new("abcde");
    nodes.observe(&["abcde"]);
    nodes.observe(&["abc", "de"]);
    nodes.quorums.insert('d', Quorum::default());
    assert_eq!(nodes.observe_for(60_000, &["abc", "de"]), "abc");
}

#[test]
fn a_minority_that_restarts_entirely_falls_back_to_its_seeds() {
    for seeds in ["abcde", "abc", "ab", "abd"] {
        let mut nodes = Nodes { seeds: seeds.to_owned(), ..Nodes::new("abcde") };
        nodes.observe(&["abcde"]);
        nodes.restart("de");
        assert_eq!(nodes.observe_for(60_000, &["abc", "de"]), "abc", "with the seeds {seeds}");
        assert_eq!(nodes.observe(&["abcde"]), "abcde");
    }
}

#[test]
fn a_node_that_forgot_the_newest_membership_forms_no_second_majority() {
    let mut nodes = Nodes::new("abcde");
    nodes.observe(&["abcde"]);
    nodes.observe_for(STABLE_AFTER_MS + 300, &["abc", "de"]);
    nodes.restart("c");
    assert_eq!(nodes.observe_for(60_000, &["ab", "cde"]), "ab");
    assert_eq!(nodes.observe(&["abcde"]), "abcde");
}

#[test]
fn after_most_nodes_have_restarted_all_must_be_present() {
    let mut nodes = Nodes::new("abc");
    nodes.observe(&["abc"]);
    nodes.restart("bc");
    assert_eq!(nodes.observe_for(60_000, &["ab"]), "");
    assert_eq!(nodes.observe(&["abc"]), "abc");
    assert_eq!(nodes.observe(&["bc"]), "bc", "they remember again");
}

#[test]
fn a_new_cluster_forms_once_most_of_its_seeds_run() {
    let mut nodes = Nodes::new("abcde");
    for (running, serving) in [("a", ""), ("ab", ""), ("abc", "abc"), ("abcd", "abcd")] {
        assert_eq!(nodes.observe_for(60_000, &[running]), serving);
    }
    let with_one_seed = || Nodes { seeds: "a".to_owned(), ..Nodes::new("abc") };
    assert_eq!(with_one_seed().observe(&["a", "b"]), "a");
    assert_eq!(with_one_seed().observe(&["ab"]), "ab");
}

#[test]
fn a_node_that_missed_the_newest_membership_forms_no_second_majority() {
    let mut nodes = Nodes::new("abcde");
    nodes.observe_for(STABLE_AFTER_MS, &["abcde"]);
    // The ten seconds start later for `c`, so only `a` and `b` remember the smaller membership.
    nodes.observe(&["abc", "de"]);
    nodes.now = nodes.now + STABLE_AFTER_MS;
    nodes.quorums.get_mut(&'c').unwrap().unchanged = None;
    nodes.observe(&["abc", "de"]);
    assert_eq!(nodes.quorums[&'a'].stable.len(), 2);
    assert_eq!(nodes.quorums[&'c'].stable.len(), 1);
    assert_eq!(nodes.observe(&["ab", "cde"]), "cde");

    let mut nodes = Nodes::new("abcde");
    nodes.observe_for(STABLE_AFTER_MS, &["abcde"]);
    nodes.observe_for(STABLE_AFTER_MS + 300, &["abc", "de"]);
    assert_eq!(nodes.quorums[&'c'].stable.len(), 1, "they remember three nodes");
    assert_eq!(nodes.observe(&["ab", "cde"]), "ab");
}

/// Random partitions of seven nodes, each for a random duration: at most one side serves.
#[test]
fn two_sides_of_a_partition_never_both_serve() {
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};
    let mut served = 0;
    for seed in 0..40 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut nodes = Nodes::new("abcdefg");
        nodes.observe(&["abcdefg"]);
        for _ in 0..8 {
            let mut sides = [String::new(), String::new(), String::new()];
            let sides_max = rng.random_range(1..=3);
            "abcdefg".chars().for_each(|name| sides[rng.random_range(0..sides_max)].push(name));
            let sides: Vec<&str> = sides.iter().map(String::as_str).collect();
            for _ in 0..rng.random_range(1..30) {
                nodes.now = nodes.now + 500;
                if rng.random_bool(0.1) {
                    // A node that was stalled restarts its ten-second timer.
                    let name = char::from(b'a' + rng.random_range(0..7));
                    nodes.quorums.get_mut(&name).unwrap().unchanged = None;
                }
                let serving = nodes.observe(&sides);
                let serves = |side: &&&str| side.chars().any(|name| serving.contains(name));
                let count = sides.iter().filter(serves).count();
                assert!(count <= 1, "seed {seed}: {serving} of {sides:?}");
                served += count;
            }
        }
    }
    assert!(served > 1_000, "too few sides served for the test to be meaningful");
}
