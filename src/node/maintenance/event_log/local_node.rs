//! Events about the local node: its slots, its serving state and its memory.
use super::NewEvent;
use orbweb_delivery::event::StateMachineStatus;
use orbweb_protocol::ids::NodeName;
use orbweb_protocol::status::Serving;

/// Tracks the state of the local node as it was last reported.
#[derive(Debug, Default)]
pub(super) struct LocalNodeReporter {
    /// The number of owned slots that was last reported.
    owned: u32,
    /// The number of owned slots at the last sample. A change is reported once the number is stable.
    owned_before: u32,
    serving: Option<Serving>,
    /// The serving state at the last sample. A brief change after a node joins or leaves is ignored.
    serving_before: Serving,
    low_memory: bool,
    /// Makes each event key unique.
    sequence: u64,
}

impl LocalNodeReporter {
    pub(super) fn observe(
        &mut self,
        node: &NodeName,
        status: &StateMachineStatus,
        serving: Serving,
        low_memory: bool,
    ) -> Vec<NewEvent> {
        let mut events = Vec::new();
        let (owned, before) = (status.slots_owned, self.owned);
        let is_stable = status.slots_claiming == 0 && owned == self.owned_before;
        self.owned_before = owned;
        if is_stable && owned != before {
            self.owned = owned;
            let change = match owned > before {
                true => format!("{node} took over {} slots and owns {owned}.", owned - before),
                false => format!("{node} released {} slots and owns {owned}.", before - owned),
            };
            events.push(NewEvent::info(self.next_key("slots", node), change));
        }
        // A node that has just started hasn't seen its peers yet. That it then starts to serve isn't an event.
        let should_report = match self.serving {
            None => !matches!(serving, Serving::No | Serving::Full),
            Some(reported) => reported != serving,
        };
        let is_stable = std::mem::replace(&mut self.serving_before, serving) == serving;
        if is_stable && (self.serving.is_some() || serving != Serving::No) {
            self.serving = Some(serving);
        }
        if is_stable && should_report {
            let (key, name) = (self.next_key("serving", node), node.as_str());
            events.push(match serving {
                Serving::Full => NewEvent::info(key, format!("{name} serves with all replicas.")),
                Serving::Standalone => NewEvent::info(
                    key,
                    format!("{name} serves alone, so its data isn't replicated."),
                ),
                Serving::Degraded => NewEvent::warning(
                    key,
                    format!("{name} serves with too few replicas: start the missing nodes."),
                ),
                Serving::No => NewEvent::warning(
                    key,
                    format!("{name} refuses clients: it sees too few nodes."),
                ),
            });
        }
        if low_memory != self.low_memory {
            self.low_memory = low_memory;
            let key = self.next_key("memory", node);
            events.push(match low_memory {
                true => NewEvent::warning(
                    key,
                    format!("{node} is low on memory and refuses to store more data."),
                ),
                false => NewEvent::info(key, format!("{node} has enough memory again.")),
            });
        }
        events
    }

    fn next_key(&mut self, kind: &str, node: &NodeName) -> String {
        self.sequence += 1;
        format!("{kind} {node} {}", self.sequence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_reported_once_after_they_have_settled() {
        let (node, mut reporter) = ("n1".parse().expect("a name"), LocalNodeReporter::default());
        let mut observe = |owned, claiming, serving, low_memory| {
            let status = StateMachineStatus {
                slots_owned: owned,
                slots_claiming: claiming,
                ..StateMachineStatus::default()
            };
            let events = reporter.observe(&node, &status, serving, low_memory);
            events.into_iter().map(|event| (event.text, event.is_warning)).collect::<Vec<_>>()
        };
        assert_eq!(observe(0, 0, Serving::No, false), []);
        assert_eq!(observe(10, 5, Serving::Full, false), []);
        assert_eq!(observe(15, 0, Serving::Full, false), []);
        let took = "n1 took over 15 slots and owns 15.".to_owned();
        assert_eq!(observe(15, 0, Serving::Full, false), [(took, false)]);
        let low_memory = "n1 is low on memory and refuses to store more data.".to_owned();
        assert_eq!(observe(15, 0, Serving::No, true), [(low_memory, true)]);
        assert_eq!(observe(15, 0, Serving::Full, true), [], "the interruption was brief");
        assert_eq!(observe(15, 0, Serving::No, true), []);
        let refuses = "n1 refuses clients: it sees too few nodes.".to_owned();
        assert_eq!(observe(15, 0, Serving::No, true), [(refuses, true)]);
        assert_eq!(observe(15, 0, Serving::No, true), []);
    }
}
