//! Debounces view changes before a claim. While a cluster starts, or a partition begins or heals, the view changes many
//! times, and the placement changes with it. A claim is expensive, because it goes to all nodes. A view is *stable*
//! when it has not changed for a while, and *settled* when, in addition, no node is about to join it.
//!
//! - The slots of a live owner are claimed once the view has settled. Until then, that owner serves them.
//! - The slots of a dead owner are claimed at once, because no node serves them.
//! - Slots without a known owner may have none, so they wait only until the view is stable.
use crate::timeouts::{DEBOUNCE_MS_MAX, DEBOUNCE_MS_PER_NODE, UNSTABLE_VIEW_MS_MAX};
use orbweb_primitives::time::Millis;

/// The timer that debounces view changes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Debounce {
    /// The times of the first and the last change since the view last settled.
    changed: Option<(Millis, Millis)>,
    delay_ms: u64,
}

impl Debounce {
    /// Records that the view has changed. `nodes` is its new size.
    pub(super) fn record_change(&mut self, nodes: usize, now: Millis) {
        let first = self.changed.map_or(now, |(first, _)| first);
        self.changed = Some((first, now));
        self.delay_ms = DEBOUNCE_MS_MAX.min(nodes as u64 * DEBOUNCE_MS_PER_NODE);
    }

    /// Returns when the view will be stable, unless it already is.
    pub(super) fn stable_at(&self, now: Millis) -> Option<Millis> {
        let (first, last) = self.changed?;
        let deadline = (first + UNSTABLE_VIEW_MS_MAX).min(last + self.delay_ms);
        (now < deadline).then_some(deadline)
    }

    /// Returns when the view will have settled at the latest, unless it already has. `joining`: whether a node is about
    /// to join it.
    pub(super) fn settled_at(&mut self, joining: bool, now: Millis) -> Option<Millis> {
        let (first, _) = self.changed?;
        let latest = Some(first + UNSTABLE_VIEW_MS_MAX).filter(|latest| joining && now < *latest);
        let deadline = latest.or_else(|| self.stable_at(now));
        if deadline.is_none() {
            self.changed = None;
        }
        deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_settles_once_it_is_stable_or_after_three_seconds() {
        let mut debounce = Debounce::default();
        assert_eq!(debounce.settled_at(false, Millis(0)), None);
        for at in (1_000..=3_800).step_by(400) {
            debounce.record_change(1_000, Millis(at));
            let deadline = (at + DEBOUNCE_MS_MAX).min(1_000 + UNSTABLE_VIEW_MS_MAX);
            assert_eq!(debounce.settled_at(false, Millis(at)), Some(Millis(deadline)));
        }
        assert_eq!(debounce.settled_at(false, Millis(4_000)), None);
        debounce.record_change(2, Millis(4_100));
        assert_eq!(
            debounce.settled_at(false, Millis(4_100)),
            Some(Millis(4_130)),
            "small views wait less"
        );
        assert_eq!(
            debounce.settled_at(true, Millis(4_130)),
            Some(Millis(7_100)),
            "another node is joining"
        );
        assert_eq!(debounce.settled_at(false, Millis(4_130)), None);
        assert_eq!(debounce.settled_at(true, Millis(4_200)), None, "nothing has changed since");
    }
}
