//! The data of one slot on this node. The application modifies it; the protocol only knows whether there is any.
use crate::node::Node;
use crate::replicated::{RegisteredData, Replicated};
use orbweb_primitives::ids::Slot;

/// The data of a slot. Most slots of an idle node have none.
#[derive(Debug)]
pub struct Replica<A: Replicated>(Option<Box<A::Data>>);

impl<A: Replicated> Replica<A> {
    pub(super) fn new() -> Self {
        Self(None)
    }

    /// The data, if there is any. It may be empty.
    pub fn data(&self) -> Option<&A::Data> {
        self.0.as_deref()
    }

    /// The same, to modify it.
    pub fn data_mut(&mut self) -> Option<&mut A::Data> {
        self.0.as_deref_mut()
    }

    /// Returns the data, and creates it if there is none. Only slots with data are replicated.
    pub fn open(&mut self, slot: Slot, node: &mut Node<A>) -> &mut A::Data {
        self.0.get_or_insert_with(|| {
            node.slots_with_data.insert(slot);
            Box::default()
        })
    }

    pub(crate) fn has_data(&self) -> bool {
        self.data().is_some_and(|data| !A::is_empty(data))
    }

    pub(crate) fn registered(&self) -> RegisteredData {
        self.data().map_or(RegisteredData::NONE, A::registered)
    }

    pub(super) fn take(&mut self) -> Option<Box<A::Data>> {
        self.0.take()
    }
}
