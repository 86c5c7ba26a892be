//! Whether there is memory for more data that must be kept, and a disk for it if it must be on one: here, and on the
//! nodes that would hold the copies. While there is none, an owner refuses new data of clients. Copies from other nodes
//! are never refused: they were acknowledged, or will be.
use std::collections::BTreeMap;

use crate::ownership::cluster::outlook::Outlook;
use crate::ownership::data::holding::Holding;
use crate::ownership::slot::host::SlotHost;
use crate::ownership::slot::owned::{Owned, OwnedSlot};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::{Incarnation, Slot};
use crate::protocol::time::Millis;

/// Whether a node has room for more data that it must keep.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Headroom {
    /// It takes everything.
    #[default]
    Enough,
    /// It refuses publications to streams, but still takes small things: new streams, records of users.
    Little,
    /// It refuses all of that.
    No,
    /// It refuses the same as with `No`, but for another reason: it can't write to its disk, and it acknowledges only
    /// what its disk has.
    NoDisk,
}

impl Headroom {
    /// The room that is left when `used` of `max` bytes are in use. It comes back only a sixteenth
    /// below the point at which it was lost, so that it doesn't change all the time.
    #[must_use]
    pub fn after(self, used: u64, max: u64) -> Self {
        let reaches = |sixteenths: u64| used >= (max / 16).saturating_mul(sixteenths);
        match self {
            _ if reaches(17) => Self::No,
            Self::No if reaches(16) => Self::No,
            Self::Enough if reaches(16) => Self::Little,
            Self::Little | Self::No if reaches(15) => Self::Little,
            _ => Self::Enough,
        }
    }

    /// Whether there is too little memory.
    pub fn is_short(self) -> bool {
        matches!(self, Self::Little | Self::No)
    }

    /// All of them.
    pub const ALL: [Self; 4] = [Self::Enough, Self::Little, Self::No, Self::NoDisk];
}

/// The bytes that a node keeps, and how many it may.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Usage {
    /// Streams, values, records of users with what is remembered with them, and the clients that presence shows.
    pub held: u64,
    /// The largest parts of that, counted from time to time.
    pub parts: HeldBytes,
    /// How many streams there were then.
    pub streams: u64,
    /// The logs of this node's slots, with committed changes that followers still lack, and the requests that wait.
    pub waiting: u64,
    /// The most that both together may take.
    pub max: u64,
    /// Whether there is room for more.
    pub room: Headroom,
    pub(crate) counted: Millis,
}

/// Bytes that the data of one kind takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HeldBytes {
    /// Publications that channels keep.
    pub streams: u64,
    /// Attributes and subscriptions of users.
    pub users: u64,
    /// Values and jobs.
    pub values: u64,
    /// Clients that presence shows.
    pub presence: u64,
}

impl Default for Usage {
    fn default() -> Self {
        let (held, waiting, room, counted) = (0, 0, Headroom::Enough, Millis(0));
        Self {
            held,
            parts: HeldBytes::default(),
            streams: 0,
            waiting,
            max: u64::MAX,
            room,
            counted,
        }
    }
}

impl Usage {
    /// Whether at least half of the room is free.
    pub(crate) fn is_half_free(&self) -> bool {
        self.held <= self.max / 2
    }

    /// Notes that a holding that took `before` bytes takes what it takes now.
    pub(crate) fn note(&mut self, holding: &Holding, before: usize) {
        self.held = (self.held + holding.bytes() as u64).saturating_sub(before as u64);
        // Whether there are any values can't wait for the next count: older nodes are refused from the first one on.
        if self.parts.values == 0 && !holding.values.is_bare() {
            self.parts.values = holding.values.bytes() as u64;
        }
    }

    /// Finds out again whether there is room. If a member dies, the others take over its copies: room for
    /// that stays free.
    pub(crate) fn judge(&mut self, outlook: &Outlook) {
        let members = outlook.view.len() as u64;
        let max = match members > u64::from(outlook.copies) {
            true => self.max / members * (members - 1),
            false => self.max,
        };
        self.room = self.room.after(self.held + self.waiting, max);
    }
}

/// The memory of this node, and the room that others have.
#[derive(Debug, Default)]
pub(crate) struct SlotMemory {
    pub(crate) usage: Usage,
    /// Other nodes that have little room, or none.
    pub(crate) others: BTreeMap<Incarnation, Headroom>,
    /// How often something was refused because there was no room, here or on a node that would have held a
    /// copy.
    refused: u64,
}

impl SlotMemory {
    pub(crate) fn refused(&self) -> u64 {
        self.refused
    }

    /// Whether this node has no memory for one more client in a presence.
    pub(crate) fn refuses_presence(&mut self) -> bool {
        let refused = self.usage.room == Headroom::No;
        self.refused += u64::from(refused);
        refused
    }

    /// The error with which more data is refused, because this node, or one of those that would hold the copies, has no
    /// room for it. `large` data, such as a publication, is refused before small data.
    fn refuses(
        &mut self,
        copies: impl FnOnce() -> Vec<Incarnation>,
        large: bool,
    ) -> Option<ErrorCode> {
        let mut room = self.usage.room;
        if !self.others.is_empty() {
            let others = copies().into_iter().filter_map(|node| self.others.get(&node).copied());
            room = others.fold(room, Headroom::max);
        }
        if room == Headroom::NoDisk {
            return Some(ErrorCode::NoDisk);
        }
        let refused = room == Headroom::No || large && room == Headroom::Little;
        self.refused += u64::from(refused);
        refused.then_some(ErrorCode::NoMemory)
    }
}

impl Owned {
    /// The error with which more data is refused that must be kept; `None` if there is room. `large`
    /// data, such as a publication, is refused before small data.
    pub(crate) fn refuses_more(
        &self,
        slot: Slot,
        large: bool,
        node: &mut SlotHost,
    ) -> Option<ErrorCode> {
        if !self.takes_changes() {
            return Some(ErrorCode::TooManyRequests);
        }
        if node.journal.unsynced.fails() {
            return Some(ErrorCode::NoDisk);
        }
        let copies = || node.outlook.targets(node.me, slot);
        node.memory.refuses(copies, large)
    }
}

impl OwnedSlot<'_> {
    /// Changes what is held, and notes by how much that has grown or shrunk.
    pub(super) fn change<T>(
        &mut self,
        node: &mut SlotHost,
        change: impl FnOnce(&mut Holding) -> T,
    ) -> T {
        let holding = self.hold(&mut node.held);
        let before = holding.bytes();
        let changed = change(holding);
        node.memory.usage.note(holding, before);
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_comes_back_a_little_below_where_it_went() {
        let mut room = Headroom::default();
        let mut at = |used| {
            room = room.after(used, 1_600);
            room
        };
        assert_eq!(
            [1_599, 1_600, 1_500].map(&mut at),
            [Headroom::Enough, Headroom::Little, Headroom::Little]
        );
        assert_eq!(
            [1_499, 1_700, 1_600].map(&mut at),
            [Headroom::Enough, Headroom::No, Headroom::No]
        );
        assert_eq!([1_599, 1_499].map(&mut at), [Headroom::Little, Headroom::Enough]);
        assert_eq!([5_000, 0].map(&mut at), [Headroom::No, Headroom::Enough]);
    }
}
