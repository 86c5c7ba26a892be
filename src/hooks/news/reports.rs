//! Events that only this node knows, such as those that clients send each other. They wait here until their backend has
//! taken the ones before. If the node dies, they are lost.
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use super::backlog::NewsLine;
use crate::protocol::ids::Slot;
use crate::tasks::lock;

/// Stands for the slot of reports, which have none.
pub(super) const REPORTS: Slot = Slot(u16::MAX);
/// Reports for one backend, and their bytes. Above it, the oldest are dropped, as those of a slot are.
const REPORTS_MAX: usize = 4_096;
const BYTES_MAX: usize = 1 << 20;
/// Reports that a backend gets at once.
const BATCH_MAX: usize = 256;

/// An event in the form of its backend.
#[derive(Debug)]
pub struct NodeReport {
    /// The kind, for the log.
    pub kind: &'static str,
    /// The event.
    pub json: String,
}

/// See the module. A clone has the same ones.
#[derive(Debug, Clone, Default)]
pub struct Reports(Arc<ReportQueues>);

#[derive(Debug, Default)]
struct ReportQueues {
    queues: Mutex<BTreeMap<Arc<str>, ReportQueue>>,
    came: Notify,
}

#[derive(Debug, Default)]
struct ReportQueue {
    reports: VecDeque<NodeReport>,
    bytes: usize,
    /// Reports that came before the first of the queue.
    before: u64,
    dropped: u64,
}

/// Reports that go out together.
#[derive(Debug)]
pub(super) struct ReportBatch {
    pub(super) number: u64,
    pub(super) lines: Vec<NewsLine>,
    /// How many were dropped before them.
    pub(super) dropped: u64,
}

impl ReportQueue {
    fn pop(&mut self) -> Option<NodeReport> {
        let report = self.reports.pop_front()?;
        self.bytes -= report.json.len();
        self.before += 1;
        Some(report)
    }
}

impl Reports {
    /// Adds a report for the backend that gets those of this name.
    pub fn add(&self, name: &Arc<str>, report: NodeReport) {
        let mut queues = lock(&self.0.queues);
        let queue = queues.entry(name.clone()).or_default();
        queue.bytes += report.json.len();
        queue.reports.push_back(report);
        while queue.reports.len() > REPORTS_MAX || queue.bytes > BYTES_MAX {
            queue.pop();
            queue.dropped += 1;
        }
        drop(queues);
        self.0.came.notify_one();
    }

    /// Waits until some may have come.
    pub(super) async fn come(&self) {
        self.0.came.notified().await;
    }

    /// Takes the next ones out; `None` if there are none.
    pub(super) fn take(&self, name: &str) -> Option<ReportBatch> {
        let mut queues = lock(&self.0.queues);
        let queue = queues.get_mut(name).filter(|queue| !queue.reports.is_empty())?;
        let (first, dropped) = (queue.before, std::mem::take(&mut queue.dropped));
        let count = queue.reports.len().min(BATCH_MAX);
        let reports = (0..count).filter_map(|_| queue.pop());
        let lines = (first..).zip(reports).map(|(id, NodeReport { kind, json })| {
            let id = format!("report {id}").into();
            NewsLine { id, kind, time_ms: 0, json }
        });
        Some(ReportBatch { number: first, lines: lines.collect(), dropped })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_reports_are_dropped() {
        let (reports, name) = (Reports::default(), Arc::from("shop"));
        for number in 0..REPORTS_MAX + 3 {
            reports.add(&name, NodeReport { kind: "client_event", json: number.to_string() });
        }
        assert!(reports.take("other").is_none());
        let taken = reports.take("shop").expect("reports");
        assert_eq!((taken.dropped, taken.lines.len(), &*taken.lines[0].json), (3, BATCH_MAX, "3"));
        let next = reports.take("shop").expect("reports");
        assert_eq!((next.dropped, next.number), (0, 3 + BATCH_MAX as u64));
        for _ in 0..3 {
            reports
                .add(&name, NodeReport { kind: "client_event", json: "x".repeat(BYTES_MAX / 2) });
        }
        assert_eq!(reports.take("shop").expect("reports").lines.len(), 2, "by bytes");
    }
}
