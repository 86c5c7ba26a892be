//! Recent incidents by user or channel: refusals, and connections that this node closed. Operators see them when they
//! look up that name. They are kept in memory, and the oldest is evicted first.
use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use orbweb_runtime::tasks::lock;

/// Maximum incidents on a node, for all users together: at most about 500 KB.
const INCIDENTS_MAX: usize = 1_000;
/// Maximum incidents of one user in a response.
const PER_USER_MAX: usize = 5;
/// A repeated incident is merged with an identical one among this many of the most recent.
const DEDUP_WINDOW: usize = 32;
/// Maximum length of the text, parts of which are client input.
const TEXT_BYTES_MAX: usize = 300;

/// A refusal of a user's client, or the closing of its connection by this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Incident {
    /// How long ago it last happened.
    pub ago: Duration,
    /// How often it happened in a row.
    pub times: u64,
    /// The node's action; it completes a sentence that starts with the node's name.
    pub text: String,
}

/// A bounded log of recent incidents.
#[derive(Debug, Default)]
pub(super) struct Incidents(Mutex<VecDeque<IncidentRecord>>);

#[derive(Debug)]
struct IncidentRecord {
    user: Box<str>,
    last_at: Instant,
    times: u64,
    text: String,
}

impl Incidents {
    /// Records what this node did to a client of the user. Anonymous clients are ignored.
    pub(super) fn record(&self, user: &str, mut text: String) {
        if user.is_empty() {
            return;
        }
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        let last_at = Instant::now();
        let mut all = lock(&self.0);
        let mut latest = all.iter_mut().rev().take(DEDUP_WINDOW);
        if let Some(same) = latest.find(|it| *it.user == *user && it.text == text) {
            (same.last_at, same.times) = (last_at, same.times + 1);
            return;
        }
        if all.len() >= INCIDENTS_MAX {
            all.pop_front();
        }
        all.push_back(IncidentRecord { user: user.into(), last_at, times: 1, text });
    }

    /// The recent incidents of a user, newest first.
    pub(super) fn about(&self, user: &str) -> Vec<Incident> {
        let all = lock(&self.0);
        let mut matching: Vec<&IncidentRecord> =
            all.iter().filter(|it| *it.user == *user).collect();
        matching.sort_by_key(|it| std::cmp::Reverse(it.last_at));
        let matching = matching.into_iter().take(PER_USER_MAX);
        matching
            .map(|IncidentRecord { last_at, times, text, .. }| Incident {
                ago: last_at.elapsed(),
                times: *times,
                text: text.clone(),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn recent_incidents_are_listed_by_user_and_repeats_are_merged() {
        let incidents = Incidents::default();
        for second in 0..10 {
            incidents.record("alice", format!("refused command {}", second / 4));
            incidents.record("bob", "closed a connection".to_owned());
            incidents.record("", "refused somebody".to_owned());
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        let listed: Vec<_> =
            incidents.about("alice").into_iter().map(|it| (it.text, it.times)).collect();
        let expected =
            [("refused command 2", 2), ("refused command 1", 4), ("refused command 0", 4)];
        assert_eq!(listed, expected.map(|(text, times)| (text.to_owned(), times)));
        assert_eq!(incidents.about("bob")[0].ago, Duration::from_secs(1));
        assert!(incidents.about("").is_empty() && incidents.about("al").is_empty());
    }

    #[test]
    fn the_oldest_incident_is_evicted() {
        let incidents = Incidents::default();
        for number in 0..=INCIDENTS_MAX {
            incidents.record(&format!("user {number}"), "ä".repeat(TEXT_BYTES_MAX));
        }
        assert!(incidents.about("user 0").is_empty());
        assert_eq!(incidents.about("user 1")[0].text.len(), TEXT_BYTES_MAX);
    }
}
