//! Tests of when a node is impaired, and of which members go on standby.
use super::Impairment::{Disk, Probation, Stalls};
use super::*;
use crate::fixtures::{live_member, snapshot_of};

const WELL: LocalHealth =
    LocalHealth { is_disk_blocked: false, disk_latency: None, is_catching_up: false };

/// The indexes of the members on standby.
fn standby(impairments: &[Option<Impairment>]) -> Vec<u128> {
    let member = |(index, impairment): (u128, &Option<Impairment>)| {
        let mut member = live_member(&format!("n{index}"), index);
        member.metadata.impairment = *impairment;
        Arc::new(member)
    };
    let snapshot = snapshot_of((0..).zip(impairments).map(member).collect());
    choose_standby(&snapshot.view, &snapshot.members, &[]).into_iter().map(|node| node.0).collect()
}

#[test]
fn no_more_members_go_on_standby_than_are_healthy() {
    assert_eq!(standby(&[None, Some(Stalls), None]), [1]);
    assert_eq!(standby(&[Some(Probation), Some(Stalls), Some(Disk), None]), [2]);
    assert!(standby(&[Some(Stalls); 3]).is_empty());
}

#[test]
fn a_disk_is_slow_only_beside_much_faster_ones() {
    let latency = |ms| DiskLatency::of(Duration::from_millis(ms));
    let is_slow = |own, peers: &[u64]| {
        let peer = |(index, ms): (u128, &u64)| {
            let mut member = live_member(&format!("n{index}"), index);
            member.metadata.disk_latency = Some(latency(*ms));
            Arc::new(member)
        };
        latency(own).is_slow(&Vec::from_iter((0..).zip(peers).map(peer)))
    };

    assert!(is_slow(400, &[3, 5]) && is_slow(400, &[3, 5, 400]));
    assert!(!is_slow(400, &[3, 300]) && !is_slow(100, &[1, 1]) && !is_slow(400, &[]));
}

#[test]
fn stalls_are_the_clusters_if_most_peers_have_them() {
    let most = |stalled: &[bool]| {
        let peer = |(index, has_stalled): (u128, &bool)| {
            let mut member = live_member(&format!("n{index}"), index);
            member.metadata.has_stalled = *has_stalled;
            Arc::new(member)
        };
        most_stall(&Vec::from_iter((0..).zip(stalled).map(peer)))
    };

    assert!(most(&[true]) && most(&[true, true, false]));
    assert!(!most(&[]) && !most(&[true, false]));
}

#[test]
fn the_probation_doubles_with_each_relapse() {
    let (mut tracker, mut now) = (ImpairmentTracker::default(), Millis(0));
    let mut probation_s_after = |healthy_ms: u64| {
        let troubled_at = now + healthy_ms;
        assert_eq!(tracker.observe(troubled_at, true, WELL), Some(Stalls));
        now = troubled_at;
        while tracker.observe(now, false, WELL).is_some() {
            now = now + 1_000;
        }
        now.since(troubled_at) / 1_000
    };
    assert_eq!([3_000; 7].map(&mut probation_s_after), [15, 30, 60, 120, 240, 480, 480]);
    assert_eq!(probation_s_after(RELAPSE_WINDOW_MS), 15);
}

#[test]
fn a_node_returns_only_when_it_has_caught_up() {
    let mut tracker = ImpairmentTracker::default();
    let blocked = LocalHealth { is_disk_blocked: true, ..WELL };
    let behind = LocalHealth { is_catching_up: true, ..WELL };
    assert_eq!(tracker.observe(Millis(0), false, blocked), Some(Disk));
    assert_eq!(tracker.observe(Millis(QUIET_MS - 1), false, WELL), Some(Disk));
    assert_eq!(tracker.observe(Millis(10 * PROBATION_MS), false, behind), Some(Probation));
    assert_eq!(tracker.observe(Millis(10 * PROBATION_MS), false, WELL), None);
}
