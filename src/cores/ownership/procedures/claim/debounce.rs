//! When the view is quiet. While a cluster starts, or is cut and mended, its view changes many times, and slots change
//! their place with it. A claim asks all nodes. So a node claims slots of living owners only once its view rests and no
//! node is about to enter it. Until then, these owners serve. Nobody serves the slots of a dead owner, so they are
//! claimed at once. If no owner is known, there may be none: such slots only wait until the view rests.
use crate::protocol::time::Millis;

/// How long a view must be unchanged for each of its nodes: the more there are, the longer all their changes take.
const DELAY_MS_PER_NODE: u64 = 15;
/// The longest rest that is waited for.
const DELAY_MS_MAX: u64 = 500;
/// After this time, a node claims even if its view still changes.
const WAIT_MS_MAX: u64 = 3_000;

/// See the module.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Debounce {
    /// When the first change came for which nothing was claimed yet, and the last one.
    changed: Option<(Millis, Millis)>,
    delay_ms: u64,
}

impl Debounce {
    /// Notes that the view has changed, and has so many nodes now.
    pub(super) fn record_change(&mut self, nodes: usize, now: Millis) {
        let first = self.changed.map_or(now, |(first, _)| first);
        self.changed = Some((first, now));
        self.delay_ms = DELAY_MS_MAX.min(nodes as u64 * DELAY_MS_PER_NODE);
    }

    /// Returns when the view will have rested, if it hasn't yet.
    pub(super) fn stable_at(&self, now: Millis) -> Option<Millis> {
        let (first, last) = self.changed?;
        let deadline = (first + WAIT_MS_MAX).min(last + self.delay_ms);
        (now < deadline).then_some(deadline)
    }

    /// Returns when the view will be quiet, at the latest, if it isn't yet. `joining`: whether a node is about to enter it.
    pub(super) fn settled_at(&mut self, joining: bool, now: Millis) -> Option<Millis> {
        let (first, _) = self.changed?;
        let latest = Some(first + WAIT_MS_MAX).filter(|latest| joining && now < *latest);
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
            let deadline = (at + DELAY_MS_MAX).min(1_000 + WAIT_MS_MAX);
            assert_eq!(debounce.settled_at(false, Millis(at)), Some(Millis(deadline)));
        }
        assert_eq!(debounce.settled_at(false, Millis(4_000)), None);
        debounce.record_change(2, Millis(4_100));
        assert_eq!(
            debounce.settled_at(false, Millis(4_100)),
            Some(Millis(4_130)),
            "few nodes wait less"
        );
        assert_eq!(
            debounce.settled_at(true, Millis(4_130)),
            Some(Millis(7_100)),
            "another one comes"
        );
        assert_eq!(debounce.settled_at(false, Millis(4_130)), None);
        assert_eq!(debounce.settled_at(true, Millis(4_200)), None, "nothing has changed since");
    }
}
