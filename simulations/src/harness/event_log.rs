//! The log of node and network events from which the report is rendered. Every run records it, so that requesting a
//! report doesn't change the run.
use std::cell::{Ref, RefCell};
use std::fmt;
use std::rc::Rc;

use orbweb_api::{NodeReport, NodeState, ServingState};
use orbweb_protocol::peer::SlotRange;

use super::clock::now_ms;
use super::conditions::Conditions;
use super::setup;

/// A summary of a node's status report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Health {
    pub(crate) state: NodeState,
    pub(crate) serving: ServingState,
    /// How many slots it should own and doesn't yet.
    pub(crate) claiming: u32,
    /// How many of its slots are under-replicated.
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

/// An event of a run.
#[derive(Clone, Debug)]
pub(crate) enum RunEvent {
    Started(usize),
    /// The node's machine lost power.
    Killed(usize),
    Draining(usize),
    Left(usize),
    /// The node's status changed.
    Status(usize, Health),
    /// The node's set of slots changed.
    Owns(usize, Vec<SlotRange>),
    /// The network conditions changed.
    Conditions(Conditions),
    ClientsSevered,
    /// A step of the plan started: its number and description.
    StepStarted(usize, String),
    StepFinished(usize),
    /// A free-text note.
    Note(String),
}

impl fmt::Display for RunEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Started(node) => write!(f, "{} started", setup::node_name(*node)),
            Self::Killed(node) => write!(f, "{} lost power", setup::node_name(*node)),
            Self::Draining(node) => write!(f, "{} is draining", setup::node_name(*node)),
            Self::Left(node) => write!(f, "{} left", setup::node_name(*node)),
            Self::Status(node, health) => {
                let Health { state, serving, claiming, under_replicated } = health;
                let node = setup::node_name(*node);
                write!(
                    f,
                    "{node} is {state}, serving {serving:?}, claiming {claiming}, under-replicated {under_replicated}"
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
                bytes_per_ms,
                work_bytes_per_ms: work,
                stalled,
                paused,
            }) => {
                write!(
                    f,
                    "{quality:?}, blocked: {blocked:?}, slow: {slow:?}, stalled: {stalled:?}, "
                )?;
                write!(f, "paused: {paused:?}, bytes per ms: {bytes_per_ms:?}, work: {work:?}")
            }
            Self::ClientsSevered => f.write_str("all client connections severed"),
            Self::StepStarted(step, description) => write!(f, "step {step}: {description}"),
            Self::StepFinished(step) => write!(f, "step {step} finished"),
            Self::Note(note) => f.write_str(note),
        }
    }
}

/// The events of a run in order, each with its time in milliseconds. Clones share the log.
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
