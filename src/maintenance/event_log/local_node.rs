//! Sentences about this node's own work: its slots, whether it serves, and its memory.
use super::NewEvent;
use crate::delivery::event::StateMachineStatus;
use crate::ownership::serving::Serving;
use crate::protocol::ids::NodeName;

/// The node's work as it was told last.
#[derive(Debug, Default)]
pub(super) struct LocalNodeReporter {
    owned: u32,
    /// The slots at the last look. They are told when they stay the same.
    owned_before: u32,
    serving: Option<Serving>,
    /// Whether it served at the last look. For a moment after a node has come or gone, that doesn't count.
    serving_before: Serving,
    low_memory: bool,
    /// Makes each sentence an event of its own.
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
        let settled = status.slots_claiming == 0 && owned == self.owned_before;
        self.owned_before = owned;
        if settled && owned != before {
            self.owned = owned;
            let change = match owned > before {
                true => format!("{node} took over {} slots and owns {owned}.", owned - before),
                false => format!("{node} gave up {} slots and owns {owned}.", before - owned),
            };
            events.push(NewEvent::info(self.next_key("slots", node), change));
        }
        // A node that has just started hasn't looked around yet, and that it then serves is no news.
        let should_report = match self.serving {
            None => !matches!(serving, Serving::No | Serving::Full),
            Some(reported) => reported != serving,
        };
        let settled = std::mem::replace(&mut self.serving_before, serving) == serving;
        if settled && (self.serving.is_some() || serving != Serving::No) {
            self.serving = Some(serving);
        }
        if settled && should_report {
            let (key, name) = (self.next_key("serving", node), node.as_str());
            events.push(match serving {
                Serving::Full => NewEvent::info(key, format!("{name} serves with all copies.")),
                Serving::Standalone => {
                    NewEvent::info(key, format!("{name} serves alone, so there are no copies."))
                }
                Serving::Degraded => NewEvent::warning(
                    key,
                    format!("{name} serves with fewer copies: start the missing nodes."),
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
                    format!("{node} is short of memory and refuses to keep more."),
                ),
                false => NewEvent::info(key, format!("{node} has enough memory again.")),
            });
        }
        events
    }

    fn next_key(&mut self, topic: &str, node: &NodeName) -> String {
        self.sequence += 1;
        format!("{topic} {node} {}", self.sequence)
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
        let low_memory = "n1 is short of memory and refuses to keep more.".to_owned();
        assert_eq!(observe(15, 0, Serving::No, true), [(low_memory, true)]);
        assert_eq!(observe(15, 0, Serving::Full, true), [], "it went on after a moment");
        assert_eq!(observe(15, 0, Serving::No, true), []);
        let refuses = "n1 refuses clients: it sees too few nodes.".to_owned();
        assert_eq!(observe(15, 0, Serving::No, true), [(refuses, true)]);
        assert_eq!(observe(15, 0, Serving::No, true), []);
    }
}
