//! The *earlier members*: those that a node finds when it joins. If a partition hides them before they have sent it
//! anything, the joining nodes on its side start to serve. They must then know that the cluster isn't new.
use std::collections::BTreeSet;

use crate::view::View;
use orbweb_primitives::ids::{Incarnation, NodeId};

/// Collects the earlier members from the views that a node sees while it joins.
#[derive(Debug, Default)]
pub struct EarlierMembers {
    members: Vec<NodeId>,
    /// The nodes that have joined together with this one. They may know as little as it does.
    newcomers: BTreeSet<Incarnation>,
}

impl EarlierMembers {
    /// Records a view, and the nodes that wait to enter it. Call this with every view until this node has joined.
    pub fn observe(&mut self, view: &View, joining: impl Iterator<Item = Incarnation>) {
        self.newcomers.extend(joining.filter(|node| !view.contains(*node)));

        for member in view.members().iter().map(|member| &member.id) {
            if !self.newcomers.contains(&member.incarnation) && !self.members.contains(member) {
                self.members.push(member.clone());
            }
        }
    }

    /// The members that this node has never seen joining, also those that are gone.
    pub fn members(&self) -> &[NodeId] {
        &self.members
    }
}
