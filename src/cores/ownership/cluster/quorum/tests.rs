//! Which part of a cut cluster may serve.
use super::*;
use crate::ownership::cluster::view::Member;
use crate::protocol::ids::NodeId;

/// Nodes whose names are one letter. Each hears what the others of its part gossip.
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

    /// Each node sees its own part. Returns the names of the nodes that may serve.
    fn see(&mut self, parts: &[&str]) -> String {
        let told: BTreeMap<char, BTreeSet<Names>> =
            self.quorums.iter().map(|(name, quorum)| (*name, quorum.stable.clone())).collect();
        let mut serving = String::new();
        for part in parts {
            let id = |name: char| NodeId {
                name: name.to_string().parse().unwrap(),
                incarnation: Incarnation(name as u128),
            };
            let (leaving, up): (Vec<char>, Vec<char>) =
                part.chars().partition(|name| self.leaving.contains(*name));
            let leaving: Vec<NodeName> = leaving.into_iter().map(|name| id(name).name).collect();
            let view = View::new(up.into_iter().map(|name| Member { id: id(name), weight: 1 }));
            let gossiped: Vec<_> =
                part.chars().map(|name| (id(name).incarnation, &told[&name])).collect();
            for name in part.chars() {
                let sight = QuorumSight {
                    me: id(name).incarnation,
                    stalled: false,
                    view: &view,
                    leaving: &leaving,
                    missing_seeds: self.seeds.chars().filter(|seed| !part.contains(*seed)).count(),
                    gossiped: &gossiped,
                };
                if self.quorums.get_mut(&name).unwrap().observe(self.now, sight) {
                    serving.push(name);
                }
            }
        }
        serving
    }

    fn restart(&mut self, names: &str) {
        self.quorums.extend(names.chars().map(|name| (name, Quorum::default())));
    }

    /// Sees the same for this long. Returns which nodes may serve at the end.
    fn see_for(&mut self, ms: u64, parts: &[&str]) -> String {
        for _ in 0..ms / 100 {
            self.see(parts);
            self.now = self.now + 100;
        }
        self.see(parts)
    }
}

#[test]
fn only_the_greater_part_serves_and_all_do_when_the_cut_ends() {
    let mut nodes = Nodes::new("abcde");
    assert_eq!(nodes.see(&["abcde"]), "abcde");
    for parts in [["abc", "de"], ["ab", "cde"]] {
        let greater = parts.into_iter().find(|part| part.len() == 3).unwrap();
        assert_eq!(nodes.see_for(5_000, &parts), greater);
        assert_eq!(nodes.see(&["abcde"]), "abcde");
    }
    assert_eq!(nodes.see_for(60_000, &["ab", "cd", "e"]), "");
    assert_eq!(nodes.see(&["abcde"]), "abcde");
}

#[test]
fn of_two_equal_parts_none_serves() {
    let mut nodes = Nodes::new("abcd");
    nodes.see(&["abcd"]);
    assert_eq!(nodes.see_for(60_000, &["ab", "cd"]), "");
}

#[test]
fn nodes_may_die_one_after_the_other_until_two_are_left() {
    let mut nodes = Nodes::new("abcde");
    nodes.see(&["abcde"]);
    for left in ["abcd", "abc", "ab"] {
        assert_eq!(nodes.see_for(STABLE_AFTER_MS + 200, &[left]), left);
    }
    assert_eq!(nodes.see_for(60_000, &["a"]), "");
}

#[test]
fn announced_leaves_lock_nobody_out() {
    let mut nodes = Nodes::new("abcde");
    nodes.see(&["abcde"]);
    for (leaver, left) in [('e', "abcd"), ('d', "abc"), ('c', "ab"), ('b', "a")] {
        nodes.leaving = leaver.to_string();
        assert_eq!(nodes.see(&[&format!("{left}{leaver}")]), format!("{left}{leaver}"));
        assert_eq!(nodes.see(&[left]), left);
    }
}

#[test]
fn restarts_one_after_the_other_change_nothing() {
    let mut nodes = Nodes::new("abcde");
    nodes.see(&["abcde"]);
    for name in "abcde".chars() {
        nodes.leaving = name.to_string();
        nodes.see(&["abcde"]);
        nodes.leaving.clear();
        nodes.quorums.insert(name, Quorum::default());
        assert_eq!(nodes.see_for(200, &["abcde"]), "abcde");
    }
    assert_eq!(nodes.see(&["ab", "cde"]), "cde");
}

#[test]
fn who_restarts_in_the_smaller_part_learns_that_it_is_small() {
    let mut nodes = Nodes::new("abcde");
    nodes.see(&["abcde"]);
    nodes.see(&["abc", "de"]);
    nodes.quorums.insert('d', Quorum::default());
    assert_eq!(nodes.see_for(60_000, &["abc", "de"]), "abc");
}

#[test]
fn a_smaller_part_that_restarts_as_a_whole_goes_by_its_seeds() {
    for seeds in ["abcde", "abc", "ab", "abd"] {
        let mut nodes = Nodes { seeds: seeds.to_owned(), ..Nodes::new("abcde") };
        nodes.see(&["abcde"]);
        nodes.restart("de");
        assert_eq!(nodes.see_for(60_000, &["abc", "de"]), "abc", "with the seeds {seeds}");
        assert_eq!(nodes.see(&["abcde"]), "abcde");
    }
}

#[test]
fn a_node_that_forgot_the_newest_membership_forms_no_second_majority() {
    let mut nodes = Nodes::new("abcde");
    nodes.see(&["abcde"]);
    nodes.see_for(STABLE_AFTER_MS + 300, &["abc", "de"]);
    nodes.restart("c");
    assert_eq!(nodes.see_for(60_000, &["ab", "cde"]), "ab");
    assert_eq!(nodes.see(&["abcde"]), "abcde");
}

#[test]
fn after_most_nodes_have_restarted_all_must_be_there() {
    let mut nodes = Nodes::new("abc");
    nodes.see(&["abc"]);
    nodes.restart("bc");
    assert_eq!(nodes.see_for(60_000, &["ab"]), "");
    assert_eq!(nodes.see(&["abc"]), "abc");
    assert_eq!(nodes.see(&["bc"]), "bc", "they remember again");
}

#[test]
fn a_new_cluster_forms_once_most_of_its_seeds_run() {
    let mut nodes = Nodes::new("abcde");
    for (running, serving) in [("a", ""), ("ab", ""), ("abc", "abc"), ("abcd", "abcd")] {
        assert_eq!(nodes.see_for(60_000, &[running]), serving);
    }
    let with_one_seed = || Nodes { seeds: "a".to_owned(), ..Nodes::new("abc") };
    assert_eq!(with_one_seed().see(&["a", "b"]), "a");
    assert_eq!(with_one_seed().see(&["ab"]), "ab");
}

#[test]
fn a_node_that_missed_the_newest_membership_forms_no_second_majority() {
    let mut nodes = Nodes::new("abcde");
    nodes.see_for(STABLE_AFTER_MS, &["abcde"]);
    // For `c` the ten seconds begin later, so `a` and `b` alone remember the smaller membership.
    nodes.see(&["abc", "de"]);
    nodes.now = nodes.now + STABLE_AFTER_MS;
    nodes.quorums.get_mut(&'c').unwrap().unchanged = None;
    nodes.see(&["abc", "de"]);
    assert_eq!(nodes.quorums[&'a'].stable.len(), 2);
    assert_eq!(nodes.quorums[&'c'].stable.len(), 1);
    assert_eq!(nodes.see(&["ab", "cde"]), "cde");

    let mut nodes = Nodes::new("abcde");
    nodes.see_for(STABLE_AFTER_MS, &["abcde"]);
    nodes.see_for(STABLE_AFTER_MS + 300, &["abc", "de"]);
    assert_eq!(nodes.quorums[&'c'].stable.len(), 1, "they remember three nodes");
    assert_eq!(nodes.see(&["ab", "cde"]), "ab");
}

/// Random cuts of seven nodes, each for a random time: of two parts, one at most serves.
#[test]
fn never_do_two_parts_serve() {
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};
    let mut served = 0;
    for seed in 0..40 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut nodes = Nodes::new("abcdefg");
        nodes.see(&["abcdefg"]);
        for _ in 0..8 {
            let mut parts = [String::new(), String::new(), String::new()];
            let parts_max = random.random_range(1..=3);
            "abcdefg".chars().for_each(|name| parts[random.random_range(0..parts_max)].push(name));
            let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
            for _ in 0..random.random_range(1..30) {
                nodes.now = nodes.now + 500;
                if random.random_bool(0.1) {
                    // A node that was stalled begins to count its ten seconds anew.
                    let name = char::from(b'a' + random.random_range(0..7));
                    nodes.quorums.get_mut(&name).unwrap().unchanged = None;
                }
                let serving = nodes.see(&parts);
                let serves = |part: &&&str| part.chars().any(|name| serving.contains(name));
                let count = parts.iter().filter(serves).count();
                assert!(count <= 1, "seed {seed}: {serving} of {parts:?}");
                served += count;
            }
        }
    }
    assert!(served > 1_000, "hardly any part served");
}
