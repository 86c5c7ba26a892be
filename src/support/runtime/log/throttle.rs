//! Throttles the log lines of recurring failures to one per minute for each cause. So a user who makes several mistakes
//! sees all of them, and no client can fill the disk.
use std::time::Duration;

use tokio::time::Instant;

/// The minimum interval between two lines about the same cause.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The default for the maximum number of causes that are logged per interval.
const CAUSES_MAX: usize = 10;

/// Decides which occurrences are logged. `C` is a cause, and `D` the detail of one occurrence.
#[derive(Debug)]
pub struct LogThrottle<C = String, D = ()> {
    causes: Vec<(C, Occurrences<D>)>,
    causes_max: usize,
}

/// A line that is due.
#[derive(Debug, PartialEq, Eq)]
pub struct ThrottledLine<D> {
    /// The number of occurrences since the previous line.
    pub count: u64,
    /// One example.
    pub detail: D,
}

/// The occurrences of one cause since its last line.
#[derive(Debug)]
struct Occurrences<D> {
    due_at: Instant,
    count: u64,
    /// The detail for the next line.
    detail: Option<D>,
    logged_detail: Option<D>,
}

impl<C, D> Default for LogThrottle<C, D> {
    fn default() -> Self {
        Self { causes: Vec::new(), causes_max: CAUSES_MAX }
    }
}

impl<C> LogThrottle<C> {
    /// Counts an occurrence. If it must be logged, returns the number of occurrences since the last line.
    pub fn record<Q>(&mut self, cause: &Q) -> Option<u64>
    where
        Q: ToOwned<Owned = C> + ?Sized,
        C: PartialEq<Q>,
    {
        self.record_with(cause, || ()).map(|line| line.count)
    }
}

impl<C, D: Clone + PartialEq> LogThrottle<C, D> {
    /// A throttle that logs every cause. The causes must be a fixed set, such as an enum.
    pub fn unbounded() -> Self {
        Self { causes: Vec::new(), causes_max: usize::MAX }
    }

    /// Counts an occurrence, and returns a line if one is due. Only a sample of the details is evaluated. If they
    /// differ, a line shows another one than the previous line.
    pub fn record_with<Q>(
        &mut self,
        cause: &Q,
        detail: impl FnOnce() -> D,
    ) -> Option<ThrottledLine<D>>
    where
        Q: ToOwned<Owned = C> + ?Sized,
        C: PartialEq<Q>,
    {
        let now = Instant::now();
        let known = self.causes.iter().position(|(known, _)| known == cause);
        let index = known.or_else(|| self.insert(now, || cause.to_owned()))?;
        let entry = &mut self.causes[index].1;
        entry.count += 1;
        if entry.due_at <= now || entry.count.is_power_of_two() {
            let detail = Some(detail());
            if entry.detail.is_none() || entry.logged_detail != detail {
                entry.detail = detail;
            }
        }
        entry.take_line(now)
    }

    /// Returns the lines for suppressed occurrences whose interval has elapsed. Without this call, they count towards
    /// the line of the next occurrence.
    pub fn flush(&mut self) -> impl Iterator<Item = (&C, ThrottledLine<D>)> {
        let now = Instant::now();
        self.causes
            .iter_mut()
            .filter_map(move |(cause, entry)| Some((&*cause, entry.take_line(now)?)))
    }

    /// Adds a cause and returns its index. At the limit, it replaces the oldest one, unless that is too recent.
    fn insert(&mut self, now: Instant, cause: impl FnOnce() -> C) -> Option<usize> {
        if self.causes.len() >= self.causes_max {
            let due_times = self.causes.iter().map(|(_, entry)| entry.due_at);
            let (_, oldest) = due_times.zip(0..).min().filter(|(due_at, _)| *due_at <= now)?;
            self.causes.swap_remove(oldest);
        }
        let entry = Occurrences { due_at: now, count: 0, detail: None, logged_detail: None };
        self.causes.push((cause(), entry));
        Some(self.causes.len() - 1)
    }
}

impl<C: PartialEq, D> LogThrottle<C, D> {
    /// Subtracts occurrences that the caller has logged separately.
    pub fn discount(&mut self, cause: &C, count: u64) {
        if let Some((_, entry)) = self.causes.iter_mut().find(|(known, _)| known == cause) {
            entry.count = entry.count.saturating_sub(count);
            if entry.count == 0 {
                entry.detail = None;
            }
        }
    }

    /// The most recent sampled detail of a cause.
    pub fn last_detail(&self, cause: &C) -> Option<&D> {
        let (_, entry) = self.causes.iter().find(|(known, _)| known == cause)?;
        entry.detail.as_ref().or(entry.logged_detail.as_ref())
    }
}

impl<D: Clone> Occurrences<D> {
    fn take_line(&mut self, now: Instant) -> Option<ThrottledLine<D>> {
        let detail = self.detail.take_if(|_| self.due_at <= now)?;
        (self.due_at, self.logged_detail) = (now + LOG_INTERVAL, Some(detail.clone()));
        Some(ThrottledLine { count: std::mem::take(&mut self.count), detail })
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_cause_is_logged_once_a_minute_and_the_total_is_capped() {
        let mut throttle = LogThrottle::<String>::default();
        assert_eq!(["one", "other"].map(|cause| throttle.record(cause)), [Some(1); 2]);
        assert_eq!(["one", "one", "other"].map(|cause| throttle.record(cause)), [None; 3]);
        let others = (0..100).filter(|n| throttle.record(&n.to_string()).is_some()).count();
        assert_eq!(others, CAUSES_MAX - 2);
        advance(LOG_INTERVAL).await;
        let counts = ["one", "other", "new"].map(|cause| throttle.record(cause));
        assert_eq!(counts, [Some(3), Some(2), Some(1)]);
        let others = (0..100).filter(|n| throttle.record(&n.to_string()).is_some()).count();
        assert_eq!(others, CAUSES_MAX - 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_flush_reports_suppressed_occurrences_once() {
        let mut throttle = LogThrottle::<u8>::unbounded();
        assert!((0..100).all(|cause| throttle.record(&cause) == Some(1)));
        assert_eq!([7, 7, 7, 8].map(|cause| throttle.record(&cause)), [None; 4]);
        throttle.discount(&7, 1);
        throttle.discount(&8, 1);
        assert_eq!(throttle.flush().count(), 0, "the interval hasn't elapsed");
        advance(LOG_INTERVAL).await;
        let lines: Vec<_> = throttle.flush().map(|(cause, line)| (*cause, line.count)).collect();
        assert_eq!(lines, [(7, 2)]);
        advance(LOG_INTERVAL).await;
        assert_eq!(throttle.flush().count(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn two_different_details_of_one_cause_are_both_logged() {
        let (mut throttle, mut details) = (LogThrottle::<(), &str>::default(), Vec::new());
        for second in 0..200 {
            let detail = if second % 2 == 1 || second < 20 { "sub" } else { "exp" };
            details.extend(throttle.record_with(&(), || detail).map(|line| line.detail));
            advance(Duration::from_secs(1)).await;
        }
        assert_eq!(details, ["sub", "exp", "sub", "exp"]);
    }
}
