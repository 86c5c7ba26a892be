//! Events about members that join, leave or fail.

use std::collections::BTreeMap;

use super::NewEvent;
use orbweb_membership::{MemberState, Snapshot};
use orbweb_protocol::ids::{Incarnation, NodeId, NodeName};

/// The incarnation and state of each member at one point in time.
pub(super) type MemberStates = BTreeMap<NodeName, (Incarnation, MemberState)>;

/// Extracts the member states from a snapshot.
pub(super) fn member_states(snapshot: &Snapshot) -> MemberStates {
    let members = snapshot.members.iter();
    members.map(|it| (it.id.name.clone(), (it.id.incarnation, it.metadata.state))).collect()
}

/// Tracks the member states of the last snapshot.
#[derive(Debug, Default)]
pub(super) struct MemberTracker {
    states: MemberStates,
}

impl MemberTracker {
    /// Compares the members with the previous ones, and returns the events. `dead` lists the processes that are known
    /// to have exited.
    ///
    /// A node that isn't `up` yet is only discovering the others, so it reports no events about them.
    pub(super) fn observe(
        &mut self,
        me: &NodeName,
        current: MemberStates,
        dead: &[NodeId],
    ) -> Vec<NewEvent> {
        let before = std::mem::replace(&mut self.states, current);
        let was_up = before.get(me).is_some_and(|(_, state)| *state >= MemberState::Up);
        let mut events = Vec::new();
        for (name, (incarnation, state)) in &before {
            let is_still_member =
                self.states.get(name).is_some_and(|(current, _)| current == incarnation);
            if !is_still_member && was_up {
                let died = dead.iter().any(|node| node.incarnation == *incarnation);
                events.push(removal_event(name, *incarnation, *state, died));
            }
        }
        for (name, (incarnation, state)) in &self.states {
            let previous = before.get(name).filter(|(before, _)| before == incarnation);
            if previous.is_none_or(|(_, before)| before != state) && (was_up || name == me) {
                events.push(state_event(name, *incarnation, *state));
            }
        }
        events
    }
}

fn removal_event(
    name: &NodeName,
    incarnation: Incarnation,
    state: MemberState,
    died: bool,
) -> NewEvent {
    let key = format!("gone {incarnation}");
    match (state, died) {
        (MemberState::Leaving, _) => NewEvent::info(key, format!("{name} has left the cluster.")),
        (_, true) => NewEvent::warning(key, format!("{name} died: its process has exited.")),
        (_, false) => NewEvent::warning(
            key,
            format!("{name} is unreachable: the other nodes receive nothing from it."),
        ),
    }
}

fn state_event(name: &NodeName, incarnation: Incarnation, state: MemberState) -> NewEvent {
    let key = format!("{state:?} {incarnation}");
    NewEvent::info(
        key,
        match state {
            MemberState::Recovering => {
                format!("{name} is recovering the data of its previous run.")
            }
            MemberState::Joining => {
                format!("{name} is joining the cluster and replicating the slots that it will own.")
            }
            MemberState::Up => format!("{name} is up."),
            MemberState::Leaving => {
                format!("{name} is leaving the cluster and handing over its slots.")
            }
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use MemberState::{Joining, Leaving, Up};

    fn name(name: &str) -> NodeName {
        name.parse().expect("a name")
    }

    fn members(all: &[(&str, u128, MemberState)]) -> MemberStates {
        all.iter().map(|(it, number, state)| (name(it), (Incarnation(*number), *state))).collect()
    }

    fn observe_texts(
        tracker: &mut MemberTracker,
        all: &[(&str, u128, MemberState)],
        dead: &[u128],
    ) -> Vec<String> {
        let dead = dead.iter().map(|it| NodeId { name: name("x"), incarnation: Incarnation(*it) });
        let events = tracker.observe(&name("a"), members(all), &dead.collect::<Vec<_>>());
        events.into_iter().map(|event| event.text).collect()
    }

    #[test]
    fn joins_drains_and_failures_are_reported() {
        let mut tracker = MemberTracker::default();
        // A starting node discovers the others, which isn't an event.
        let first = observe_texts(&mut tracker, &[("a", 1, Joining), ("b", 2, Up)], &[]);
        assert_eq!(first, ["a is joining the cluster and replicating the slots that it will own."]);
        assert_eq!(
            observe_texts(&mut tracker, &[("a", 1, Up), ("b", 2, Up), ("c", 3, Up)], &[]),
            ["a is up."]
        );
        let joins = [("a", 1, Up), ("b", 2, Leaving), ("c", 3, Up), ("d", 4, Joining)];
        assert_eq!(
            observe_texts(&mut tracker, &joins, &[]),
            [
                "b is leaving the cluster and handing over its slots.",
                "d is joining the cluster and replicating the slots that it will own."
            ]
        );
        let left = observe_texts(&mut tracker, &[("a", 1, Up)], &[3]);
        assert_eq!(
            left,
            [
                "b has left the cluster.",
                "c died: its process has exited.",
                "d is unreachable: the other nodes receive nothing from it."
            ]
        );
    }

    #[test]
    fn a_quick_restart_is_a_failure_and_a_join() {
        let mut tracker = MemberTracker::default();
        observe_texts(&mut tracker, &[("a", 1, Up), ("b", 2, Up)], &[]);
        let again = observe_texts(&mut tracker, &[("a", 1, Up), ("b", 9, Joining)], &[2]);
        assert_eq!(again.len(), 2, "{again:?}");
        assert!(again[0].starts_with("b died") && again[1].starts_with("b is joining"));
    }
}
