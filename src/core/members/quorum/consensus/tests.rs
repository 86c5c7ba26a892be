//! Tests of which side of a network partition has a quorum. To *serve* here is to serve values.
use std::collections::BTreeMap;

use super::*;
use crate::quorum::{DIALERS_WAIT_MS, NameHash, Phase, QuorumState, STABLE_AFTER_MS};
use crate::serving::Policy;
use crate::view::{Member, View};
use orbweb_primitives::ids::NodeId;

/// Nodes with single-letter names. Each receives the gossip of the others on its side.
struct Nodes {
    quorums: BTreeMap<char, Quorum>,
    /// The disks, if the nodes have some.
    disks: BTreeMap<char, Membership>,
    /// The nodes whose disks accept no writes.
    stalled_disks: String,
    leaving: String,
    /// The nodes that run release 0.7 with `partition = "serve"`.
    abstaining: String,
    seeds: String,
    expected: Option<usize>,
    now: Millis,
}

fn id(name: char) -> NodeId {
    NodeId { name: name.to_string().parse().unwrap(), incarnation: Incarnation(name as u128) }
}

/// The node that has the casting vote among these.
fn holder(names: &str) -> char {
    names.chars().min_by_key(|name| NameHash::of(&id(*name).name)).unwrap()
}

fn new_quorum(bootstrap_expect: Option<usize>) -> Quorum {
    Quorum::new(Policy { bootstrap_expect, ..Policy::default() })
}

impl Nodes {
    /// Nodes without disks that have each other as seeds.
    fn new(names: &str) -> Self {
        Self {
            quorums: names.chars().map(|name| (name, new_quorum(None))).collect(),
            disks: BTreeMap::new(),
            stalled_disks: String::new(),
            leaving: String::new(),
            abstaining: String::new(),
            seeds: names.to_owned(),
            expected: None,
            now: Millis(0),
        }
    }

    /// A cluster that has formed, of nodes with `bootstrap_expect` and disks.
    fn with_disks(names: &str) -> Self {
        let disks = names.chars().map(|name| (name, Membership::default())).collect();
        let mut nodes = Self { disks, expected: Some(names.len()), ..Self::new(names) };
        nodes.restart(names);
        assert_eq!(nodes.observe_for(500, &[names]), names);
        nodes
    }

    /// Each node observes its own side, and writes its disk. Returns the names of the nodes that may serve.
    fn observe(&mut self, sides: &[&str]) -> String {
        self.observe_views(&Vec::from_iter(sides.iter().map(|side| (*side, *side))))
    }

    /// The same for sides that overlap. Each pair has some nodes, and the side that they see.
    fn observe_views(&mut self, views: &[(&str, &str)]) -> String {
        let state = |name: char, quorum: &Quorum| match self.abstaining.contains(name) {
            true => QuorumState { abstains: true, ..QuorumState::default() },
            false => quorum.state(),
        };
        let gossip: BTreeMap<char, (NodeId, QuorumState)> =
            self.quorums.iter().map(|(name, it)| (*name, (id(*name), state(*name, it)))).collect();
        let mut serving = String::new();
        for (observers, side) in views {
            let up = side.chars().filter(|name| !self.leaving.contains(*name));
            let view = View::new(up.map(|name| Member { id: id(name), weight: 1 }));
            let peer = |name| Peer {
                id: &gossip[&name].0,
                phase: if self.leaving.contains(name) { Phase::Leaving } else { Phase::Up },
                state: &gossip[&name].1,
            };
            let live: Vec<_> = side.chars().map(peer).collect();
            for name in observers.chars() {
                let observation = Observation {
                    copies: 2,
                    has_seeds: self.seeds.chars().any(|seed| seed != name),
                    me: id(name).incarnation,
                    stalled: false,
                    view: &view,
                    live: &live,
                    missing_seeds: self.seeds.chars().filter(|seed| !side.contains(*seed)).count(),
                };
                let quorum = self.quorums.get_mut(&name).unwrap();
                if quorum.observe(self.now, observation).has_quorum {
                    serving.push(name);
                }
                if let Some(disk) =
                    self.disks.get_mut(&name).filter(|_| !self.stalled_disks.contains(name))
                {
                    *disk = quorum.to_save();
                    quorum.record_saved(disk.clone());
                }
            }
        }
        serving
    }

    fn restart(&mut self, names: &str) {
        for name in names.chars() {
            let quorum = match self.disks.get(&name) {
                Some(disk) => new_quorum(self.expected).with_disk(disk, [].into(), None),
                None => new_quorum(self.expected),
            };
            self.quorums.insert(name, quorum);
        }
    }

    /// Starts nodes with new names from copies of the disks of others.
    fn copy_disks(&mut self, originals: &str, copies: &str) {
        for (original, copy) in originals.chars().zip(copies.chars()) {
            let disk = self.disks[&original].clone();
            self.quorums.insert(
                copy,
                new_quorum(self.expected).with_disk(&disk, [].into(), Some(&id(original).name)),
            );
            self.disks.insert(copy, disk);
        }
    }

    /// Repeats the same observation for `ms`. Returns the nodes that may serve afterwards.
    fn observe_for(&mut self, ms: u64, sides: &[&str]) -> String {
        for _ in 0..ms / 100 {
            self.observe(sides);
            self.now = self.now + 100;
        }
        self.observe(sides)
    }

    /// Lets a node announce its departure to these nodes, and exit.
    fn drain(&mut self, name: char, live: &str) {
        self.leaving = name.to_string();
        assert_eq!(self.observe_for(500, &[live]), live);
        self.leaving.clear();
    }

    /// The sets that a node remembers.
    fn sets(&self, name: char) -> Vec<String> {
        let names = |set: &MemberSet| {
            self.quorums
                .keys()
                .filter(|it| contains(&set.names, &NameHash::of(&id(**it).name)))
                .collect()
        };
        self.quorums[&name].membership.sets.iter().map(names).collect()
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
fn nodes_serve_however_long_their_views_have_differed() {
    let mut nodes = Nodes::new("abcde");
    nodes.observe(&["abcde"]);

    // Each node proposes its own view, to let e go.
    nodes.leaving = "e".into();
    for _ in 0..SETS_MAX {
        nodes.observe_views(&[("a", "abce"), ("d", "bcde"), ("bce", "abcde")]);
    }
    assert_eq!(nodes.observe_for(500, &["abcde"]), "abcde");
    assert_eq!(nodes.sets('a'), ["abcd"]);
}

#[test]
fn the_casting_vote_decides_an_even_partition() {
    for (all, sides) in [("ab", ["a", "b"]), ("abcd", ["ab", "cd"])] {
        let mut nodes = Nodes::new(all);
        nodes.observe(&[all]);
        let with_vote = sides.into_iter().find(|side| side.contains(holder(all))).unwrap();
        assert_eq!(nodes.observe(&sides), with_vote);
        assert_eq!(nodes.observe_for(60_000, &sides), with_vote);
    }
}

#[test]
fn a_graceful_stop_hands_over_the_casting_vote() {
    let mut nodes = Nodes::with_disks("ab");
    let (first, second) = (holder("ab").to_string(), "ab".replace(holder("ab"), ""));
    nodes.drain(holder("ab"), "ab");
    nodes.restart(&first);
    assert_eq!(nodes.observe_for(60_000, &[&first, &second]), second);
}

#[test]
fn nodes_may_die_one_after_the_other_until_one_is_left() {
    let mut nodes = Nodes::new("abcde");
    nodes.observe(&["abcde"]);
    for remaining in ["abcd", "abc", "ab", &holder("ab").to_string()] {
        assert_eq!(nodes.observe_for(STABLE_AFTER_MS + 500, &[remaining]), remaining);
    }
}

#[test]
fn nodes_may_be_replaced_one_after_the_other_without_a_pause() {
    let mut nodes = Nodes { seeds: "abc".to_owned(), ..Nodes::new("abcdef") };
    for live in ["abc", "bc", "bcd", "cd", "cde", "de", "def"] {
        assert_eq!(nodes.observe_for(500, &[live]), live);
    }
    assert_eq!(nodes.sets('f'), ["def"]);
}

#[test]
fn graceful_leaves_never_cost_the_quorum() {
    let mut nodes = Nodes::new("abcde");
    nodes.observe(&["abcde"]);
    for (leaver, remaining) in [('e', "abcd"), ('d', "abc"), ('c', "ab"), ('b', "a")] {
        nodes.drain(leaver, &format!("{remaining}{leaver}"));
        assert_eq!(nodes.observe(&[remaining]), remaining);
    }
}

#[test]
fn a_rolling_restart_changes_nothing() {
    let mut nodes = Nodes::new("abcde");
    nodes.observe(&["abcde"]);
    for name in "abcde".chars() {
        nodes.drain(name, "abcde");
        nodes.restart(&name.to_string());
        assert_eq!(nodes.observe_for(500, &["abcde"]), "abcde");
    }
    assert_eq!(nodes.observe(&["ab", "cde"]), "cde");
}

#[test]
fn a_node_that_restarts_in_the_minority_learns_that_it_is_in_the_minority() {
    let mut nodes = Nodes::new("abcde");
    nodes.observe(&["abcde"]);
    nodes.observe(&["abc", "de"]);
    nodes.quorums.insert('d', new_quorum(None));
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
fn a_new_cluster_forms_once_all_its_seeds_run() {
    let mut nodes = Nodes { seeds: "abcd".to_owned(), ..Nodes::new("abcde") };
    for (running, serving) in [("a", ""), ("abc", ""), ("abce", ""), ("abcd", "abcd")] {
        assert_eq!(nodes.observe_for(60_000, &[running]), serving);
    }
    let with_one_seed = || Nodes { seeds: "a".to_owned(), ..Nodes::new("abc") };
    assert_eq!(with_one_seed().observe_for(60_000, &["a", "bc"]), "a");
    assert_eq!(with_one_seed().observe_for(200, &["ab"]), "ab");
}

#[test]
fn an_upgrade_does_not_wait_for_a_seed_that_is_long_gone() {
    let mut nodes =
        Nodes { seeds: "abx".to_owned(), abstaining: "bc".to_owned(), ..Nodes::new("abc") };
    for _ in 0..3 {
        assert_eq!(nodes.observe_views(&[("a", "abc")]), "a");
    }
    assert_eq!(nodes.observe_views(&[("a", "ab")]), "a", "a failure doesn't stop it either");
}

/// Three members with disks, and three new nodes, of which `x` has seen the members without getting a vote.
fn with_newcomers() -> Nodes {
    let mut nodes = Nodes::with_disks("abc");
    nodes.disks.extend("xyz".chars().map(|name| (name, Membership::default())));
    nodes.restart("xyz");
    nodes.observe_views(&[("x", "ax")]);
    nodes
}

#[test]
fn new_nodes_found_no_cluster_beside_the_members_that_one_of_them_has_seen() {
    let mut nodes = with_newcomers();
    assert_eq!(nodes.observe_for(60_000, &["abc", "xyz"]), "abc");
    assert_eq!(nodes.observe_for(1_000, &["abcxyz"]), "abcxyz");
}

#[test]
fn a_new_node_remembers_the_members_that_it_has_seen_after_a_restart() {
    let mut nodes = with_newcomers();
    nodes.restart("x");
    assert_eq!(nodes.observe_for(60_000, &["abc", "xyz"]), "abc");
}

#[test]
fn a_seed_that_restarts_empty_waits_for_its_peers_to_dial_it() {
    let mut nodes = Nodes { seeds: "a".to_owned(), ..Nodes::new("abc") };
    nodes.observe_for(500, &["abc"]);
    nodes.restart("a");
    assert_eq!(nodes.observe_for(DIALERS_WAIT_MS - 100, &["a", "bc"]), "bc");
    assert_eq!(nodes.observe(&["abc"]), "abc");
}

#[test]
fn empty_disks_under_the_old_names_have_no_votes() {
    let mut nodes = Nodes::with_disks("abc");
    nodes.disks.extend(['a', 'b'].map(|name| (name, Membership::default())));
    nodes.restart("ab");
    assert_eq!(nodes.observe_for(60_000, &["abc"]), "");
}

#[test]
fn a_node_that_loses_power_while_it_joins_takes_no_quorum_with_it() {
    let (joiner, member) = (holder("ab").to_string(), "ab".replace(holder("ab"), ""));
    let mut nodes = Nodes::with_disks(&member);
    nodes.disks.insert(holder("ab"), Membership::default());
    nodes.restart(&joiner);
    nodes.stalled_disks.clone_from(&joiner);
    nodes.observe_for(1_000, &["ab"]);
    assert_eq!(nodes.observe(&[&member]), member);
}

#[test]
fn after_all_nodes_were_stopped_within_seconds_any_majority_has_a_quorum() {
    for returning in ["ab", "ac", "bc"] {
        let mut nodes = Nodes::with_disks("abc");
        nodes.drain('a', "abc");
        nodes.leaving = "b".into();
        nodes.observe_for(2_000, &["bc"]);

        nodes.leaving.clear();
        nodes.restart("abc");
        assert_eq!(nodes.observe(&[returning]), returning);
    }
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
    assert_eq!(nodes.sets('a'), ["abcde", "abc"]);
    assert_eq!(nodes.sets('c'), ["abcde"]);
    assert_eq!(nodes.observe(&["ab", "cde"]), "cde");

    let mut nodes = Nodes::new("abcde");
    nodes.observe_for(STABLE_AFTER_MS, &["abcde"]);
    nodes.observe_for(STABLE_AFTER_MS + 300, &["abc", "de"]);
    assert_eq!(nodes.sets('c'), ["abc"]);
    assert_eq!(nodes.observe(&["ab", "cde"]), "ab");
}

#[test]
fn nodes_that_remember_nothing_wait_for_as_many_as_are_expected() {
    let mut nodes = Nodes { seeds: String::new(), expected: Some(3), ..Nodes::new("abc") };
    nodes.restart("abc");
    assert_eq!(nodes.observe_for(60_000, &["ab", "c"]), "");
    assert_eq!(nodes.observe_for(200, &["abc"]), "abc");
    nodes.restart("c");
    assert_eq!(nodes.observe_for(60_000, &["ab", "c"]), "ab");
}

#[test]
fn a_node_with_a_disk_counts_at_once_after_a_restart() {
    let mut nodes = Nodes::with_disks("abc");
    nodes.restart("abc");
    assert_eq!(nodes.observe(&["ab", "c"]), "ab");
}

#[test]
fn a_drained_node_with_a_disk_counts_when_it_returns() {
    let mut nodes = Nodes::with_disks("abc");
    nodes.drain('a', "abc");
    assert_eq!(nodes.observe_for(60_000, &["bc"]), "bc");
    nodes.restart("a");
    assert_eq!(nodes.observe(&["ac"]), "ac");

    nodes.quorums.get_mut(&'a').unwrap().forget(&id('b').name);
    nodes.observe_for(500, &["ac"]);
    assert_eq!(nodes.sets('c'), ["ac"], "an operator can remove such a member");
}

#[test]
fn when_one_of_two_drained_nodes_returns_the_other_counts_again() {
    let shrunk = || {
        let mut nodes = Nodes::with_disks("abcd");
        nodes.drain('d', "abcd");
        nodes.now = nodes.now + STABLE_AFTER_MS;
        nodes.drain('b', "abc");
        nodes.now = nodes.now + STABLE_AFTER_MS;
        nodes.drain('c', "ac");
        assert_eq!(nodes.sets('a'), ["a"]);
        nodes.restart("abcd");
        nodes
    };
    let mut nodes = shrunk();
    nodes.observe_for(500, &["ac"]);
    assert_eq!(nodes.observe(&["ab"]), "ab");

    let mut nodes = shrunk();
    nodes.observe_for(500, &["ad"]);
    assert_eq!(nodes.sets('a'), ["ad"], "no other node brings them back");
}

#[test]
fn a_set_counts_alone_only_once_a_majority_has_stored_it() {
    let mut nodes = Nodes::with_disks("abcde");
    nodes.stalled_disks = "c".to_owned();
    nodes.observe_for(2 * STABLE_AFTER_MS, &["abc", "de"]);
    nodes.restart("c");
    assert_eq!(nodes.observe(&["ab", "cde"]), "cde");
}

#[test]
fn a_set_counts_alone_only_once_all_present_nodes_know_it() {
    let mut nodes = Nodes::new("abcde");
    nodes.observe(&["abcde"]);
    nodes.observe(&["abc", "de"]);
    nodes.now = nodes.now + STABLE_AFTER_MS;
    // The gossip of the smaller set never reaches `c`.
    let outdated = nodes.quorums[&'c'].clone();
    for _ in 0..5 {
        nodes.observe(&["abc", "de"]);
        nodes.quorums.insert('c', outdated.clone());
    }
    assert_eq!(nodes.observe(&["ab", "cde"]), "cde");
}

/// Without versions, nodes that remember an earlier set of the same names would take it for the latest one.
#[test]
fn a_set_that_was_replaced_does_not_count_again() {
    let mut nodes = Nodes::new("abcde");
    nodes.observe(&["abcde"]);
    nodes.observe_for(STABLE_AFTER_MS + 500, &["abc", "de"]);
    assert_eq!(
        nodes.observe_for(500, &["ab", "cde"]),
        "ab",
        "`c` knows that the set of `d` and `e` is outdated"
    );
    nodes.observe_for(500, &["abcde"]);
    assert_eq!(nodes.observe(&["ab", "cde"]), "cde");
}

#[test]
fn sets_do_not_pile_up_while_nodes_keep_joining() {
    let all: String = ('a'..='z').chain('0'..='9').collect();
    let mut nodes = Nodes { seeds: "abc".to_owned(), ..Nodes::new(&all) };
    for len in 3..=all.len() {
        assert_eq!(nodes.observe(&[&all[..len]]), all[..len]);
        let proposed = nodes.quorums.values().flat_map(|it| &it.membership.sets);
        let versions: BTreeSet<_> = proposed.clone().map(|set| set.version).collect();
        assert_eq!(proposed.collect::<BTreeSet<_>>().len(), versions.len(), "one node proposes");
        assert!(nodes.sets('a').len() <= 4, "{:?}", nodes.sets('a'));
    }
    nodes.observe_for(1_000, &[&all]);
    assert_eq!(nodes.sets('z').concat().len(), all.len());
}

#[test]
fn an_operator_makes_the_live_nodes_the_cluster() {
    let mut nodes = Nodes::with_disks("abc");
    nodes.restart("de");
    assert_eq!(nodes.observe_for(60_000, &["ade"]), "");
    let (ids, state) = (['a', 'd', 'e'].map(id), QuorumState::default());
    let live = ids.each_ref().map(|id| Peer { id, phase: Phase::Up, state: &state });
    nodes.quorums.get_mut(&'a').unwrap().recover(&live);
    assert_eq!(nodes.observe_for(500, &["ade"]), "ade");
    assert_eq!(
        nodes.observe_for(500, &["abde"]),
        "abde",
        "a lost node that returns is a new member"
    );
    assert_eq!(nodes.sets('b'), ["abde"]);
}

#[test]
fn a_vote_passes_to_a_new_name_only_with_the_consent_of_a_majority() {
    let mut nodes = Nodes::with_disks("abc");
    nodes.copy_disks("bc", "xy");
    assert_eq!(nodes.observe_for(60_000, &["ax", "bc"]), "bc");
    assert_eq!(nodes.observe_for(60_000, &["axy", "bc"]), "bc");

    assert_eq!(nodes.observe_for(1_000, &["acx"]), "acx");
    assert_eq!(nodes.observe(&["ax"]), "ax");
}

#[test]
fn a_whole_cluster_may_restart_under_new_names() {
    let mut nodes = Nodes::with_disks("abc");
    nodes.copy_disks("abc", "xyz");
    assert_eq!(nodes.observe_for(60_000, &["xy"]), "");
    assert_eq!(nodes.observe_for(1_000, &["xyz"]), "xyz");
    assert_eq!(nodes.sets('x'), ["xyz"]);
}

/// Random partitions and restarts of seven nodes, each for a random duration: at most one side serves.
#[test]
fn two_sides_of_a_partition_never_both_serve() {
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};
    let mut served = 0;
    for seed in 0..120 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut nodes = Nodes::with_disks("abcdefg");
        if seed % 2 == 0 {
            nodes.disks.clear();
            nodes.restart("abcdefg");
            nodes.observe(&["abcdefg"]);
        }
        for _ in 0..12 {
            let mut sides = [String::new(), String::new(), String::new()];
            let sides_max = rng.random_range(1..=3);
            "abcdefg".chars().for_each(|name| sides[rng.random_range(0..sides_max)].push(name));
            let sides: Vec<&str> = sides.iter().map(String::as_str).collect();
            let steps_max = if rng.random() { 4 } else { 30 };
            for _ in 0..rng.random_range(1..steps_max) {
                nodes.now = nodes.now + 500;
                let name = char::from(b'a' + rng.random_range(0..7));
                match rng.random_range(0..40) {
                    // A node that was stalled restarts its ten-second timer.
                    0..4 => nodes.quorums.get_mut(&name).unwrap().unchanged = None,
                    4 => nodes.restart(&name.to_string()),
                    5 => nodes.stalled_disks = name.to_string(),
                    _ => {}
                }
                let serving = nodes.observe(&sides);
                let serves = |side: &&&str| side.chars().any(|name| serving.contains(name));
                let count = sides.iter().filter(serves).count();
                assert!(count <= 1, "seed {seed}: {serving} of {sides:?}");
                served += count;
            }
        }
    }
    assert!(served > 5_000, "too few sides served for the test to be meaningful");
}
