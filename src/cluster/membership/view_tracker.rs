//! Decides which eligible nodes are in the view, with flap damping. A node is *qualified* if it is linked with at least
//! half of the others. The *eligible* nodes are the qualified ones, or all candidates if none qualifies. New nodes
//! enter immediately, and ineligible ones leave immediately. A node that left is *damped*: it must stay eligible for a
//! while before it is trusted with slots again, so that those of a flapping node don't keep moving. Each node measures
//! this delay by its own clock and gossips which nodes it still distrusts. The majority decides, so that all nodes have
//! the same view. Pure.
use std::collections::BTreeMap;

use orbweb_members::view::{Candidate, IncarnationHash, View};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::time::Millis;

/// How long an incarnation that left must stay eligible before it is trusted again.
pub const REENTRY_DELAY_MS: u64 = 2_000;
/// The maximum delay. The delay doubles up to this value.
pub const REENTRY_DELAY_MS_MAX: u64 = 60_000;
/// If a node leaves again within this time after re-entering, its delay doubles.
pub const FLAP_WINDOW_MS: u64 = 60_000;
/// How long an incarnation outside the view is remembered; longer than any delay.
const FORGET_AFTER_MS: u64 = 2 * REENTRY_DELAY_MS_MAX;

/// Whether an incarnation is inside or outside the set that this node trusts.
#[derive(Clone, Debug)]
enum ViewStatus {
    Inside {
        /// When it re-entered; `None` if it never left.
        reentered_at: Option<Millis>,
        /// The delay that it had to wait before it re-entered.
        last_delay_ms: u64,
        /// Whether it has qualified since it entered. If not, it is inside only because no node qualified while links
        /// were still being established. Dropping out then doesn't count as a flap.
        qualified: bool,
    },
    Outside {
        left_at: Millis,
        delay_ms: u64,
        eligible_since: Option<Millis>,
    },
}

/// The eligible nodes at one moment.
#[derive(Clone, Debug)]
pub struct Eligible {
    /// With the damped ones.
    pub all: View,
    /// Without them.
    pub trusted: View,
}

impl Eligible {
    /// The nodes that wait for their slots, sorted by name.
    pub fn damped(&self) -> Vec<Incarnation> {
        let all = self.all.members().iter().map(|member| member.id.incarnation);
        all.filter(|node| !self.trusted.contains(*node)).collect()
    }
}

/// Tracks which nodes are eligible, which were, and when.
#[derive(Clone, Debug)]
pub struct ViewTracker {
    me: Incarnation,
    statuses: BTreeMap<Incarnation, ViewStatus>,
    /// The cached last result, which rarely changes.
    last: Option<Eligibility>,
}

/// The qualified and the eligible nodes among these candidates.
#[derive(Clone, Debug)]
struct Eligibility {
    candidates: Vec<Candidate>,
    qualified: View,
    eligible: View,
}

impl ViewTracker {
    /// Creates the tracker of a node that has seen no members yet.
    pub fn new(me: Incarnation) -> Self {
        Self { me, statuses: BTreeMap::new(), last: None }
    }

    /// The nodes that this node distrusts, sorted for gossip: they left the view and haven't been eligible for long
    /// enough since. They may or may not be live.
    pub fn distrusted(&self) -> Vec<IncarnationHash> {
        let outside = self.statuses.iter().filter(|(node, status)| {
            matches!(status, ViewStatus::Outside { .. }) && **node != self.me
        });
        let mut distrusted: Vec<IncarnationHash> =
            outside.map(|(node, _)| IncarnationHash::of(*node)).collect();
        distrusted.sort_unstable();
        distrusted
    }

    /// The candidates are the live `up` members, with their links and the nodes that they distrust.
    pub fn observe(&mut self, now: Millis, candidates: Vec<Candidate>) -> Eligible {
        let eligibility = match self.last.take() {
            Some(last) if last.candidates == candidates => last,
            _ => {
                let qualified = View::qualified(&candidates);
                let eligible = match qualified.is_empty() {
                    true => View::eligible(&candidates),
                    false => qualified.clone(),
                };
                Eligibility { qualified, eligible, candidates }
            }
        };
        self.remove_ineligible(now, &eligibility.eligible);
        for member in eligibility.eligible.members() {
            self.admit(now, member.id.incarnation, &eligibility.qualified);
        }

        let all = eligibility.eligible.clone();
        let trusted = all.without_distrusted(&eligibility.candidates, self.me, &self.distrusted());
        self.last = Some(eligibility);
        if 2 * trusted.len() <= all.len() {
            self.end_delays(now);
            return Eligible { trusted: all.clone(), all };
        }
        Eligible { all, trusted }
    }

    /// Stops distrusting the eligible nodes, because the others are no majority. All load on a minority is worse than
    /// slots that move.
    pub fn end_delays(&mut self, now: Millis) {
        let Some(last) = self.last.take() else { return };
        for node in last.eligible.members().iter().map(|member| member.id.incarnation) {
            if matches!(self.statuses.get(&node), Some(ViewStatus::Outside { .. })) {
                self.enter(now, node, &last.qualified);
            }
        }
        self.last = Some(last);
    }

    /// Removes every ineligible node immediately.
    fn remove_ineligible(&mut self, now: Millis, eligible: &View) {
        self.statuses.retain(|&node, status| {
            if eligible.contains(node) {
                return true;
            }
            match status {
                ViewStatus::Inside { qualified: false, reentered_at: None, .. } => false,
                ViewStatus::Inside { reentered_at, last_delay_ms, .. } => {
                    let is_flapping = reentered_at.is_some_and(|at| now.since(at) < FLAP_WINDOW_MS);
                    let doubled = (2 * *last_delay_ms).min(REENTRY_DELAY_MS_MAX);
                    let delay_ms = if is_flapping { doubled } else { REENTRY_DELAY_MS };
                    *status = ViewStatus::Outside { left_at: now, delay_ms, eligible_since: None };
                    true
                }
                ViewStatus::Outside { left_at, eligible_since, .. } => {
                    *eligible_since = None;
                    now.since(*left_at) < FORGET_AFTER_MS
                }
            }
        });
    }

    fn admit(&mut self, now: Millis, node: Incarnation, qualified: &View) {
        match self.statuses.get_mut(&node) {
            None => self.enter(now, node, qualified),
            Some(ViewStatus::Inside { qualified: was_qualified, .. }) => {
                *was_qualified |= qualified.contains(node)
            }
            Some(ViewStatus::Outside { delay_ms, eligible_since, .. }) => {
                let since = *eligible_since.get_or_insert(now);
                if now.since(since) >= *delay_ms {
                    self.enter(now, node, qualified);
                }
            }
        }
    }

    fn enter(&mut self, now: Millis, node: Incarnation, qualified: &View) {
        let (reentered_at, last_delay_ms) = match self.statuses.get(&node) {
            Some(ViewStatus::Outside { delay_ms, .. }) => (Some(now), *delay_ms),
            _ => (None, 0),
        };
        let qualified = qualified.contains(node);
        self.statuses.insert(node, ViewStatus::Inside { reentered_at, last_delay_ms, qualified });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::live_member;
    use orbweb_members::view::{Links, NameHash};

    /// The tracker of node `a`. Node names are single letters, and all nodes are linked with each other. All nodes in
    /// the view observe the same as `a`. In these tests, the view has only the trusted nodes.
    struct Fixture {
        tracker: ViewTracker,
        now: Millis,
    }

    impl Default for Fixture {
        fn default() -> Self {
            Self { tracker: ViewTracker::new(node('a')), now: Millis(0) }
        }
    }

    fn node(name: char) -> Incarnation {
        Incarnation(name as u128)
    }

    fn candidate(name: char, linked: &str, distrusted: &[IncarnationHash]) -> Candidate {
        let hash = |name: char| NameHash::of(&name.to_string().parse().unwrap());
        let mut links: Vec<NameHash> = linked.chars().map(hash).collect();
        links.sort();
        let member = live_member(&name.to_string(), name as u128).to_view_member();
        Candidate { member, links: Links::Only(links), distrusted: distrusted.to_vec() }
    }

    fn names(view: &View) -> String {
        view.members().iter().map(|m| m.id.name.as_str()).collect()
    }

    impl Fixture {
        fn observe(&mut self, nodes: &str) -> String {
            self.observe_linked(nodes, nodes)
        }

        /// Observes nodes of which only some have links.
        fn observe_linked(&mut self, nodes: &str, linked: &str) -> String {
            let links = |name: char| if linked.contains(name) { linked } else { "" };
            let distrusted = self.tracker.distrusted();
            let is_distrusted = |name: char| distrusted.contains(&IncarnationHash::of(node(name)));
            let gossiped = |name: char| if is_distrusted(name) { &[][..] } else { &distrusted };
            let candidates = nodes.chars().map(|name| candidate(name, links(name), gossiped(name)));
            names(&self.tracker.observe(self.now, candidates.collect()).trusted)
        }

        /// Observes the same nodes for `ms`, in small steps, and returns the last view.
        fn observe_for(&mut self, ms: u64, nodes: &str) -> String {
            let end = self.now + ms;
            while self.now < end {
                self.now = (self.now + 50).min(end);
                self.observe(nodes);
            }
            self.observe(nodes)
        }

        /// Returns how long it takes until all of these nodes are in the view.
        fn time_until_in_view(&mut self, nodes: &str) -> u64 {
            let start = self.now;
            while self.observe(nodes) != nodes {
                self.now = self.now + 50;
                assert!(self.now.since(start) <= 10 * REENTRY_DELAY_MS_MAX, "never saw {nodes}");
            }
            self.now.since(start)
        }
    }

    /// Nodes with single-letter names, each with its own tracker. Their gossip reaches all nodes on the same side of a
    /// partition.
    struct Cluster {
        trackers: BTreeMap<char, ViewTracker>,
        now: Millis,
    }

    impl Cluster {
        fn new(names: &str) -> Self {
            let tracker = |name| (name, ViewTracker::new(node(name)));
            Self { trackers: names.chars().map(tracker).collect(), now: Millis(0) }
        }

        /// Lets each node observe its own side, with the gossip of the previous step. Returns every node's view.
        fn observe(&mut self, sides: &[&str]) -> Vec<String> {
            let distrusted: BTreeMap<char, Vec<IncarnationHash>> =
                self.trackers.iter().map(|(name, tracker)| (*name, tracker.distrusted())).collect();
            let mut views = Vec::new();
            for side in sides {
                for observer in side.chars() {
                    let others = side.chars().map(|name| candidate(name, side, &distrusted[&name]));
                    let tracker = self.trackers.get_mut(&observer).expect("a known node");
                    views.push(names(&tracker.observe(self.now, others.collect()).trusted));
                }
            }
            views
        }

        /// Partitions the nodes for a while, then heals the partition. Returns the view that all nodes then have.
        fn partition_and_heal(&mut self, sides: &[&str]) -> String {
            assert_eq!(
                self.observe(sides),
                sides.iter().flat_map(|side| side.chars().map(|_| *side)).collect::<Vec<_>>()
            );
            self.now = self.now + 3_000;
            self.observe(sides);
            self.converged_view()
        }

        /// Returns the view that all nodes have once each has received the others' gossip.
        fn converged_view(&mut self) -> String {
            let all: String = self.trackers.keys().collect();
            self.observe(&[&all]);
            let views = self.observe(&[&all]);
            assert!(views.windows(2).all(|pair| pair[0] == pair[1]), "{views:?}");
            views[0].clone()
        }

        /// Returns how long it takes until the view contains all nodes. All nodes must have the same view at each step.
        fn time_until_full_view(&mut self) -> u64 {
            let (start, all) = (self.now, self.trackers.keys().collect::<String>());
            while self.converged_view() != all {
                self.now = self.now + 50;
                assert!(self.now.since(start) <= 10 * REENTRY_DELAY_MS_MAX, "never saw {all}");
            }
            self.now.since(start)
        }
    }

    #[test]
    fn after_a_partition_all_adopt_the_majority_view_and_then_the_full_view_together() {
        let mut nodes = Cluster::new("abcde");
        assert_eq!(nodes.converged_view(), "abcde");
        for delay_ms in [2_000, 4_000, 8_000] {
            assert_eq!(nodes.partition_and_heal(&["ab", "cde"]), "cde");
            assert_eq!(nodes.time_until_full_view(), delay_ms);
        }
    }

    #[test]
    fn a_node_that_joins_after_a_partition_has_the_same_view_as_the_others() {
        let mut nodes = Cluster::new("abcde");
        nodes.converged_view();
        assert_eq!(nodes.partition_and_heal(&["a", "bcde"]), "bcde");
        nodes.trackers.insert('f', ViewTracker::new(node('f')));
        assert_eq!(nodes.converged_view(), "bcdef");
    }

    #[test]
    fn after_a_partition_without_a_majority_no_node_is_excluded() {
        for sides in [&["a", "b"][..], &["ab", "cd"], &["a", "b", "c"], &["ab", "cd", "e"]] {
            let all = sides.concat();
            let mut nodes = Cluster::new(&all);
            nodes.converged_view();
            assert_eq!(nodes.partition_and_heal(sides), all);
        }
    }

    #[test]
    fn nodes_that_flap_in_turn_leave_a_majority_in_the_view() {
        for all in ["abc", "abcd", "abcde", "abcdefg"] {
            let mut nodes = Cluster::new(all);
            nodes.converged_view();
            for paused in all.chars() {
                nodes.observe(&[&all.replace(paused, "")]);
                let view = nodes.converged_view();
                assert!(2 * view.len() > all.len(), "{view} of {all} after a pause of {paused}");
            }
        }
    }

    #[test]
    fn a_node_that_only_one_peer_lost_reenters_immediately() {
        let mut nodes = Cluster::new("abcd");
        nodes.converged_view();
        let without_d =
            ["a", "b", "c"].map(|name| candidate(name.chars().next().unwrap(), "abc", &[]));
        let tracker = nodes.trackers.get_mut(&'a').expect("a known node");
        assert_eq!(names(&tracker.observe(Millis(0), without_d.to_vec()).trusted), "abc");
        assert_eq!(nodes.converged_view(), "abcd");
    }

    #[test]
    fn new_nodes_enter_and_ineligible_nodes_leave_immediately() {
        let mut fixture = Fixture::default();
        assert_eq!(fixture.observe("a"), "a");
        assert_eq!(fixture.observe("abc"), "abc");
        assert_eq!(fixture.observe("ab"), "ab");
    }

    #[test]
    fn a_node_that_left_reenters_after_two_stable_seconds() {
        let mut fixture = Fixture::default();
        fixture.observe("abc");
        fixture.observe("ab");
        assert_eq!(fixture.observe_for(REENTRY_DELAY_MS - 50, "abc"), "ab");
        fixture.observe("ab");
        assert_eq!(fixture.time_until_in_view("abc"), REENTRY_DELAY_MS, "the delay restarts");
    }

    #[test]
    fn flapping_doubles_the_delay_up_to_a_minute() {
        let mut fixture = Fixture::default();
        fixture.observe("abc");
        for delay_ms in [2_000, 4_000, 8_000, 16_000, 32_000, 60_000, 60_000] {
            fixture.observe_for(500, "ab");
            assert_eq!(fixture.time_until_in_view("abc"), delay_ms);
            fixture.observe_for(500, "abc");
        }
        fixture.observe_for(FLAP_WINDOW_MS, "abc");
        fixture.observe("ab");
        assert_eq!(
            fixture.time_until_in_view("abc"),
            REENTRY_DELAY_MS,
            "a stable minute resets the delay"
        );
    }

    #[test]
    fn a_new_incarnation_enters_immediately() {
        let mut fixture = Fixture::default();
        fixture.observe("ab");
        fixture.observe("a");
        let mut candidates = vec![candidate('a', "ab", &[]), candidate('b', "ab", &[])];
        candidates[1].member.id.incarnation = Incarnation(999);
        let view = fixture.tracker.observe(fixture.now, candidates).trusted;
        assert!(view.contains(Incarnation(999)));
    }

    #[test]
    fn a_node_unlinked_from_most_peers_leaves_and_reenters_after_the_delay() {
        let mut fixture = Fixture::default();
        fixture.observe("abcd");
        assert_eq!(fixture.observe_linked("abcd", "abc"), "abc");
        assert_eq!(fixture.time_until_in_view("abcd"), REENTRY_DELAY_MS);
    }

    #[test]
    fn waiting_for_links_at_startup_is_not_a_flap() {
        let mut fixture = Fixture::default();
        assert_eq!(fixture.observe_linked("abc", ""), "abc", "no node qualifies yet");
        assert_eq!(fixture.observe_linked("abc", "ab"), "ab");
        assert_eq!(fixture.observe("abc"), "abc");
    }

    #[test]
    fn old_incarnations_are_forgotten() {
        let mut fixture = Fixture::default();
        fixture.observe("ab");
        fixture.observe_for(FORGET_AFTER_MS + 100, "a");
        assert_eq!(fixture.tracker.statuses.len(), 1);
        assert_eq!(fixture.tracker.distrusted(), []);
    }
}
