//! Frames for a cluster that has nodes of version 4. These close the link if they read a field that they don't know.
use std::sync::Arc;

use super::{Change, PeerFrame};

impl PeerFrame {
    /// Leaves out what version 5 has added to the frames of earlier versions.
    pub fn downgrade(&mut self) {
        match self {
            Self::Replicate { tails } => {
                tails.iter_mut().flat_map(|tail| &mut tail.changes).for_each(downgrade_change);
            }
            Self::Pulled { copies, .. } => {
                let parts = copies.iter_mut().filter_map(|copy| copy.rare.as_deref_mut());
                parts.for_each(|part| part.table_part = None);
            }
            Self::Follow { slots } => slots.iter_mut().for_each(|slot| slot.urgent = false),
            Self::Promise(answer) => answer.replica_sets.clear(),
            _ => {}
        }
    }
}

fn downgrade_change(logged: &mut Arc<Change>) {
    match &**logged {
        Change::Values { change, lowest, link: Some(_) } => {
            let (change, lowest) = (change.clone(), *lowest);
            *logged = Arc::new(Change::Values { change, lowest, link: None });
        }
        // The change keeps its index, and does nothing.
        Change::TakeOverValues { .. } | Change::ForgetGateways { .. } => {
            *logged = Arc::new(Change::ForgetValues { keys: vec![] });
        }
        _ => {}
    }
}
