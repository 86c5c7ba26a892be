//! The story of the nodes of a run. The report is drawn from it. Every run keeps it, so that a
//! run with a report is the same as one without.
use std::cell::{Ref, RefCell};
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use orbweb::api::{NodeContext, NodeReport, NodeState, ServingState};
use orbweb::protocol::peer::SlotRange;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::clock::now_ms;
use super::conditions::Conditions;
use super::trace::Trace;
use super::{Nodes, setup};

/// The time between two looks at what a node reports of itself.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);

/// A node's report on itself, in short.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Health {
    pub(crate) state: NodeState,
    pub(crate) serving: ServingState,
    /// How many slots it should own and doesn't yet.
    pub(crate) claiming: u32,
    /// How many slots it owns with too few copies.
    pub(crate) under_replicated: u32,
}

impl From<&NodeReport> for Health {
    fn from(report: &NodeReport) -> Self {
        Self {
            state: report.state,
            serving: report.serving,
            claiming: report.slots_claiming,
            under_replicated: report.slots_under_replicated,
        }
    }
}

/// Something that happened.
#[derive(Clone, Debug)]
pub(crate) enum RunEvent {
    Started(usize),
    /// Its machine lost its power.
    Killed(usize),
    Draining(usize),
    Left(usize),
    /// The node reports something new of itself.
    Status(usize, Health),
    /// The node owns other slots than before.
    Owns(usize, Vec<SlotRange>),
    /// The network changed.
    Conditions(Conditions),
    ClientsSevered,
    /// A step of a plan, by number.
    StepStarted(usize, String),
    StepFinished(usize),
    /// A note for people.
    Note(String),
}

impl fmt::Display for RunEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Started(node) => write!(f, "{} started", setup::node_name(*node)),
            Self::Killed(node) => write!(f, "{} lost its power", setup::node_name(*node)),
            Self::Draining(node) => write!(f, "{} leaves", setup::node_name(*node)),
            Self::Left(node) => write!(f, "{} left", setup::node_name(*node)),
            Self::Status(node, health) => {
                let Health { state, serving, claiming, under_replicated } = health;
                let node = setup::node_name(*node);
                write!(
                    f,
                    "{node} is {state}, serves {serving:?}, claims {claiming}, lacks copies of {under_replicated}"
                )
            }
            Self::Owns(node, ranges) => {
                let slots: u32 = ranges.iter().map(|r| u32::from(r.last.0 - r.first.0) + 1).sum();
                write!(f, "{} owns {slots}", setup::node_name(*node))
            }
            Self::Conditions(Conditions {
                quality,
                blocked,
                extra_latency_ms: slow,
                stalled,
                paused,
            }) => {
                write!(f, "{quality:?}, cut: {blocked:?}, slow: {slow:?}, still: {stalled:?}, ")?;
                write!(f, "stopped: {paused:?}")
            }
            Self::ClientsSevered => f.write_str("all clients are cut off"),
            Self::StepStarted(step, description) => write!(f, "step {step}: {description}"),
            Self::StepFinished(step) => write!(f, "step {step} is over"),
            Self::Note(note) => f.write_str(note),
        }
    }
}

/// Each mark with its millisecond, in order. All parts of a run share it.
#[derive(Clone, Default)]
pub(crate) struct EventLog(Rc<RefCell<Vec<(u64, RunEvent)>>>);

impl EventLog {
    pub(crate) fn record(&self, event: RunEvent) {
        self.0.borrow_mut().push((now_ms(), event));
    }

    pub(crate) fn events(&self) -> Ref<'_, [(u64, RunEvent)]> {
        Ref::map(self.0.borrow(), Vec::as_slice)
    }
}

/// Notes what a node reports of itself, and which slots it owns, whenever that changes, until the node is
/// gone.
pub(super) async fn watch(
    (node, nodes): (usize, Nodes),
    context: Arc<dyn NodeContext>,
    closed: CancellationToken,
    (trace, event_log): (Trace, EventLog),
) {
    let (mut last_status, mut last_owned) = (String::new(), Vec::new());
    while closed.run_until_cancelled(sleep(WATCH_INTERVAL)).await.is_some() {
        let report = context.report();
        let status = format!(
            "node {} is {}, serves {:?}, owns {}, claims {}, lacks copies of {}, has {} links, view {}",
            setup::node_name(node),
            report.state,
            report.serving,
            report.slots_owned,
            report.slots_claiming,
            report.slots_under_replicated,
            report.links,
            report.view_hash
        );
        if status != last_status {
            trace.log(&status);
            event_log.record(RunEvent::Status(node, Health::from(&report)));
            last_status = status;
        }
        // A leaving node is no longer in `nodes`. It owns its slots until others do.
        let owned = nodes.borrow().get(&node).map(orbweb::node::Node::owned_slots);
        if let Some(owned) = owned.filter(|owned| *owned != last_owned) {
            event_log.record(RunEvent::Owns(node, owned.clone()));
            last_owned = owned;
        }
    }
}
