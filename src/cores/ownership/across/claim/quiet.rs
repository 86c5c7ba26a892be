//! When the view is quiet. While a cluster starts, or is cut and mended, its view changes many times, and slots change
//! their place with it. A claim asks all nodes. So a node claims slots of living owners only once its view rests and no
//! node is about to enter it. Until then, these owners serve. Nobody serves the slots of a dead owner, so they are
//! claimed at once. If no owner is known, there may be none: such slots only wait until the view rests.
use crate::protocol::time::Millis;

/// How long a view must be unchanged for each of its nodes: the more there are, the longer all their changes take.
const REST_MS_EACH: u64 = 15;
/// The longest rest that is waited for.
const REST_MS_MAX: u64 = 500;
/// After this time, a node claims even if its view still changes.
const RESTLESS_MS_MAX: u64 = 3_000;

/// See the module.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Quiet {
    /// When the first change came for which nothing was claimed yet, and the last one.
    changed: Option<(Millis, Millis)>,
    rest_ms: u64,
}

impl Quiet {
    /// Notes that the view has changed, and has so many nodes now.
    pub(super) fn disturb(&mut self, nodes: usize, now: Millis) {
        let first = self.changed.map_or(now, |(first, _)| first);
        self.changed = Some((first, now));
        self.rest_ms = REST_MS_MAX.min(nodes as u64 * REST_MS_EACH);
    }

    /// Returns when the view will have rested, if it hasn't yet.
    pub(super) fn rests(&self, now: Millis) -> Option<Millis> {
        let (first, last) = self.changed?;
        let from = (first + RESTLESS_MS_MAX).min(last + self.rest_ms);
        (now < from).then_some(from)
    }

    /// Returns when the view will be quiet, at the latest, if it isn't yet. `joining`: whether a node is about to enter it.
    pub(super) fn begins(&mut self, joining: bool, now: Millis) -> Option<Millis> {
        let (first, _) = self.changed?;
        let latest = Some(first + RESTLESS_MS_MAX).filter(|latest| joining && now < *latest);
        let from = latest.or_else(|| self.rests(now));
        if from.is_none() {
            self.changed = None;
        }
        from
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_is_quiet_when_it_has_rested_and_at_the_latest_after_three_seconds() {
        let mut quiet = Quiet::default();
        assert_eq!(quiet.begins(false, Millis(0)), None);
        for at in (1_000..=3_800).step_by(400) {
            quiet.disturb(1_000, Millis(at));
            let from = (at + REST_MS_MAX).min(1_000 + RESTLESS_MS_MAX);
            assert_eq!(quiet.begins(false, Millis(at)), Some(Millis(from)));
        }
        assert_eq!(quiet.begins(false, Millis(4_000)), None);
        quiet.disturb(2, Millis(4_100));
        assert_eq!(quiet.begins(false, Millis(4_100)), Some(Millis(4_130)), "few nodes wait less");
        assert_eq!(quiet.begins(true, Millis(4_130)), Some(Millis(7_100)), "another one comes");
        assert_eq!(quiet.begins(false, Millis(4_130)), None);
        assert_eq!(quiet.begins(true, Millis(4_200)), None, "nothing has changed since");
    }
}
