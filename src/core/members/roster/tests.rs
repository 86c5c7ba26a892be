//! The standing of a run after each kind of absence.
use super::*;

const TIMEOUTS: Timeouts =
    Timeouts { failed: Duration::from_secs(10), gone: Duration::from_secs(30) };
const START: Duration = Duration::ZERO;
const OTHER: Incarnation = Incarnation(2);

/// A report of membership. Runs whose numbers end in the same digit have the same name.
#[derive(Default)]
struct Report<'a> {
    live: &'a [u128],
    draining: &'a [u128],
    exited: &'a [u128],
}

fn live(live: &[u128]) -> Report<'_> {
    Report { live, ..Report::default() }
}

fn observe(roster: &mut Roster<Duration>, report: &Report<'_>, now: Duration) {
    let set = |runs: &[u128]| runs.iter().copied().map(Incarnation).collect();
    let named = |run: &u128| (Incarnation(*run), format!("n{}", run % 10).parse().unwrap());
    let observation = Observation {
        live: &set(report.live),
        names: &report.live.iter().map(named).collect(),
        draining: &set(report.draining),
        exited: &set(report.exited),
    };
    roster.observe(observation, now);
}

fn after(reports: &[Report<'_>]) -> Roster<Duration> {
    let mut roster = Roster::new(TIMEOUTS);
    for report in reports {
        observe(&mut roster, report, START);
    }
    roster
}

#[test]
fn a_silent_run_is_suspected_then_fails_and_may_return() {
    let mut roster = after(&[live(&[1, 2]), live(&[1])]);
    for (now, changes, standing) in [
        (TIMEOUTS.failed / 2, false, Standing::Suspected),
        (TIMEOUTS.failed, true, Standing::Failed),
        (TIMEOUTS.gone, true, Standing::Gone),
    ] {
        assert_eq!((roster.poll(now), roster.standing(OTHER)), (changes, standing));
    }

    observe(&mut roster, &live(&[1, 2]), TIMEOUTS.gone);
    assert_eq!((roster.standing(OTHER), roster.missing_since(OTHER)), (Standing::Live, None));
}

#[test]
fn a_run_is_gone_at_once_only_after_a_restart_or_a_finished_drain() {
    let draining = || Report { draining: &[2], ..live(&[1, 2]) };
    let exited = || Report { exited: &[2], ..live(&[1]) };
    for (reports, standing, has_exited) in [
        ([live(&[1, 2]), exited()], Standing::Failed, true),
        ([live(&[1, 2]), live(&[1, 12])], Standing::Gone, true),
        ([draining(), live(&[1])], Standing::Failed, false),
        ([draining(), exited()], Standing::Gone, true),
    ] {
        let roster = after(&reports);
        let run = roster.run(OTHER).unwrap();
        assert_eq!((run.standing, run.has_exited), (standing, has_exited));
    }
}

#[test]
fn a_late_restart_may_have_been_a_reboot() {
    let mut roster = after(&[live(&[1, 2]), live(&[1])]);
    observe(&mut roster, &live(&[1, 12]), TIMEOUTS.failed);
    let run = roster.run(OTHER).unwrap();
    assert!(run.is_replaced && !run.has_exited);
}

#[test]
fn an_earlier_run_that_is_listed_again_does_not_replace_its_successor() {
    let roster = after(&[live(&[1, 2]), live(&[1, 12]), live(&[1, 2])]);
    assert_eq!(roster.standing(Incarnation(12)), Standing::Suspected);
}

#[test]
fn a_sign_of_life_restarts_the_timeouts_of_a_missing_run_only() {
    let mut roster = after(&[live(&[1, 2]), live(&[1])]);
    roster.poll(TIMEOUTS.gone);
    let runs = [1, 2, 3].map(Incarnation);
    for node in runs {
        roster.suspect(node, TIMEOUTS.gone);
    }

    assert!(!roster.poll(TIMEOUTS.gone + TIMEOUTS.failed / 2));
    let standings = runs.map(|node| roster.standing(node));
    assert_eq!(standings, [Standing::Live, Standing::Suspected, Standing::Suspected]);
}

#[test]
fn only_the_runs_that_have_been_missing_for_longest_are_forgotten() {
    let mut roster = after(&[live(&[1, 2]), live(&[1])]);
    for number in 0..MISSING_MAX as u128 {
        assert!(roster.run(OTHER).is_some());
        roster.suspect(Incarnation(100 + number), TIMEOUTS.failed);
    }
    assert!(roster.run(OTHER).is_none());
    assert_eq!(roster.standing(Incarnation(1)), Standing::Live);
}
