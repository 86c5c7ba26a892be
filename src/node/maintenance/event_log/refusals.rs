//! Events about refused clients, and the refusal counts of the last minutes.
use std::collections::{BTreeMap, VecDeque};

use super::NewEvent;
use orbweb_protocol::ids::NodeName;

/// Minimum number of ticks between two events for the same cause. A tick is one second.
const REPORT_INTERVAL_TICKS: u64 = 60;
/// The number of ticks between two stored samples.
const SAMPLE_INTERVAL_TICKS: u64 = 60;
/// The number of stored samples.
const SAMPLES_MAX: usize = 10;

/// Tracks how many refusals were reported for each cause.
#[derive(Debug, Default)]
pub(super) struct RefusalReporter {
    tick: u64,
    /// The count and the tick of the last event, by cause.
    causes: BTreeMap<&'static str, (u64, u64)>,
}

impl RefusalReporter {
    /// Returns an event for each cause with new refusals, at most one per minute. `describe` returns the description of a
    /// cause and its latest detail.
    pub(super) fn observe(
        &mut self,
        node: &NodeName,
        counts: impl Iterator<Item = (&'static str, u64)>,
        describe: impl Fn(&str) -> (&'static str, String),
    ) -> Vec<NewEvent> {
        self.tick += 1;
        let mut events = Vec::new();
        for (cause, count) in counts {
            let (reported, reported_tick) = self.causes.get(cause).copied().unwrap_or_default();
            if count == reported
                || (reported_tick > 0 && self.tick - reported_tick < REPORT_INTERVAL_TICKS)
            {
                continue;
            }
            self.causes.insert(cause, (count, self.tick));
            let new_count = count - reported;
            let clients = match new_count {
                1 => "a client, because".to_owned(),
                new_count => format!("{new_count} clients, the last one because"),
            };
            let text = match describe(cause) {
                (problem, detail) if detail.is_empty() => {
                    format!("{node} refused {clients} {problem}.")
                }
                (problem, detail) => format!("{node} refused {clients} {problem} ({detail})."),
            };
            events.push(NewEvent::info(format!("refused {node} {cause} {count}"), text));
        }
        events
    }
}

/// Samples of the refusal counts by cause, over the last ten minutes.
#[derive(Clone, Debug, Default)]
pub struct RecentRefusals {
    ticks: u64,
    samples: VecDeque<Vec<(&'static str, u64)>>,
}

impl RecentRefusals {
    pub(super) fn observe(&mut self, counts: impl Iterator<Item = (&'static str, u64)>) {
        if self.ticks.is_multiple_of(SAMPLE_INTERVAL_TICKS) {
            self.samples.push_back(counts.collect());
            if self.samples.len() > SAMPLES_MAX {
                self.samples.pop_front();
            }
        }
        self.ticks += 1;
    }

    /// Returns how many of the `count` refusals happened in the last minutes.
    pub fn recent_count(&self, cause: &str, count: u64) -> u64 {
        let first = self.samples.front();
        let before = first.and_then(|all| all.iter().find(|(name, _)| *name == cause));
        count - before.map_or(0, |(_, before)| *before).min(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_reported_immediately_and_then_once_a_minute() {
        let (node, mut reporter) = ("n1".parse().expect("a name"), RefusalReporter::default());
        let mut events = Vec::new();
        for tick in 0..130_u64 {
            let counts = [("origin", tick + 1), ("slow", 0)].into_iter();
            events.extend(reporter.observe(&node, counts, |_| ("it failed", "why".to_owned())));
        }
        let texts: Vec<&str> = events.iter().map(|event| event.text.as_str()).collect();
        let first = "n1 refused a client, because it failed (why).";
        let later = "n1 refused 60 clients, the last one because it failed (why).";
        assert_eq!(texts, [first, later, later]);
    }

    #[test]
    fn refusals_count_as_recent_for_ten_minutes() {
        let mut recent = RecentRefusals::default();
        for second in 0..=600 {
            recent.observe([("origin", if second < 30 { 0 } else { 7 })].into_iter());
            if second == 60 {
                assert_eq!(recent.recent_count("origin", 7), 7);
            }
        }
        assert_eq!((recent.recent_count("origin", 9), recent.recent_count("slow", 3)), (2, 3));
    }
}
