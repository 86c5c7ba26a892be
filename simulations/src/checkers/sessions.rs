//! I23: a session follows its user. Each message in the inbox reaches a page of the user, in order, although each page
//! starts without a position. A message that a page has confirmed doesn't come again. A phone that reconnects gets the
//! first message of each room to which the backend has subscribed its user meanwhile.
use std::collections::BTreeSet;

use anyhow::ensure;

/// A page that stays this long has had the time to get all messages that waited for it.
pub(crate) const SETTLED_PAGE_MS: u64 = 1_000;

/// The calls of the backend that have succeeded, and what the devices have received.
#[derive(Default)]
pub(crate) struct SessionLog {
    /// The numbers of the messages to the inbox.
    pub(crate) sent: BTreeSet<u64>,
    pub(crate) pages: Vec<Page>,
    /// Whether the phone has a position in its inbox, so that its next connections are reconnects.
    pub(crate) has_phone_started: bool,
    /// The rooms whose first message was published after the subscription.
    pub(crate) rooms: BTreeSet<u64>,
    /// The rooms whose first message the phone has received.
    pub(crate) rooms_received: BTreeSet<u64>,
}

/// One connection of the user, without the positions of earlier ones.
pub(crate) struct Page {
    pub(crate) connected_at_ms: u64,
    /// For how long it has read what the node sent; 0 until it closes.
    pub(crate) read_for_ms: u64,
    pub(crate) received: Vec<u64>,
}

impl SessionLog {
    pub(crate) fn check_delivered(&self) -> anyhow::Result<()> {
        ensure!(
            !self.sent.is_empty() && !self.rooms.is_empty(),
            "vacuous run: no message or room was added to a session"
        );
        let received: BTreeSet<u64> =
            self.pages.iter().flat_map(|page| &page.received).copied().collect();
        let missed: Vec<_> = self.sent.difference(&received).collect();
        ensure!(missed.is_empty(), "I23: no page got the messages {missed:?} in its inbox");
        let missed: Vec<_> = self.rooms.difference(&self.rooms_received).collect();
        ensure!(
            missed.is_empty(),
            "I23: the phone never got the first message of the rooms {missed:?}"
        );
        Ok(())
    }

    /// Checks that a page got nothing, if it was opened after this time. All messages were delivered by then.
    pub(crate) fn check_confirmed(&self, since_ms: u64) -> anyhow::Result<()> {
        let mut later = self.pages.iter().filter(|page| page.connected_at_ms > since_ms);
        ensure!(
            later.any(|page| page.read_for_ms >= SETTLED_PAGE_MS && page.received.is_empty()),
            "I23: each new page gets messages again, the last one {:?}",
            self.pages.last().map(|page| &page.received)
        );
        Ok(())
    }

    /// The backend sends one message at a time, so this holds in every run without a partition or a pause.
    pub(crate) fn check_order(&self) -> anyhow::Result<()> {
        for Page { received, .. } in &self.pages {
            ensure!(
                received.is_sorted_by(|a, b| a < b),
                "I23: a page got its inbox in the order {received:?}"
            );
        }
        Ok(())
    }
}
