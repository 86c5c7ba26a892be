//! How many questions a backend gets at the same time. It knows nothing of those that wait.
use std::time::Duration;

use tokio::time::Instant;

/// Questions that a backend gets at once before it has answered any. A server with one process and a short queue for
/// connections takes as many.
pub(super) const INITIAL_SIZE: usize = 4;
/// Answers that the usual time is made of, and how many of them are enough to widen the window beyond [`INITIAL_SIZE`].
const SAMPLES: u32 = 8;
const SAMPLES_MIN: u32 = 4;
/// For each hard question, so many others must be answered.
const RESPONSES_PER_OUTLIER: u32 = 16;
/// Hard questions that may come in a row.
const OUTLIERS_MAX: u32 = 4;
/// After this time without a wider window, though others wait, the usual time is measured anew.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How many questions may be under way.
#[derive(Debug)]
pub(super) struct Window {
    pub(super) size: usize,
    size_max: usize,
    fast_threshold: Duration,
    /// How long an answer takes while few questions are under way, and the number of answers that say so.
    baseline: Duration,
    samples: u32,
    /// When the last answer came, and the usual time between two.
    last_response: Option<Instant>,
    mean_interval: Duration,
    /// When the latest question was sent that had a quick answer.
    last_fast_sent_at: Option<Instant>,
    /// Answers that no hard question has used up.
    outlier_budget: u32,
    halved_at: Option<Instant>,
    /// When the window was last as wide as it had to be, or became wider.
    sized_at: Instant,
}

impl Window {
    pub(super) fn new(size_max: usize, fast_threshold: Duration) -> Self {
        Self {
            size: INITIAL_SIZE.min(size_max),
            size_max,
            fast_threshold,
            baseline: Duration::ZERO,
            samples: 0,
            last_response: None,
            mean_interval: Duration::ZERO,
            last_fast_sent_at: None,
            outlier_budget: OUTLIERS_MAX * RESPONSES_PER_OUTLIER,
            halved_at: None,
            sized_at: Instant::now(),
        }
    }

    /// Widens the window if others wait and answers are quick: for any backend, or for this one. Questions that queue up
    /// in a backend make its answers slower, long before they are late. So the usual time is that of answers while few
    /// questions are under way. It is a mean: single quick answers say nothing of the others.
    ///
    /// A backend may answer its questions in any order, and some never. So all that are under way count, too: together
    /// they take as long as so many answers do.
    pub(super) fn record_success(&mut self, sent_at: Instant, in_flight: usize, has_waiters: bool) {
        let (latency, now) = (sent_at.elapsed(), Instant::now());
        let drain_time = self.estimate_drain_time(sent_at, now, in_flight);
        if in_flight <= INITIAL_SIZE {
            self.samples = (self.samples + 1).min(SAMPLES);
            self.baseline = self.baseline - self.baseline / self.samples + latency / self.samples;
        }
        self.outlier_budget = (self.outlier_budget + 1).min(OUTLIERS_MAX * RESPONSES_PER_OUTLIER);
        let threshold = self.fast_threshold.max(self.baseline * 3 / 2);
        if latency <= threshold {
            self.last_fast_sent_at = self.last_fast_sent_at.max(Some(sent_at));
        }
        if !has_waiters {
            self.sized_at = now;
        } else if latency <= threshold && drain_time <= threshold {
            self.sized_at = now;
            if self.size < INITIAL_SIZE || self.samples >= SAMPLES_MIN {
                self.size = (self.size + 1).min(self.size_max);
            }
        } else if self.size > INITIAL_SIZE && self.sized_at.elapsed() > STALL_TIMEOUT {
            (self.size, self.sized_at) = (INITIAL_SIZE, now);
        }
    }

    /// How long the backend takes for as many answers as there are questions under way.
    fn estimate_drain_time(
        &mut self,
        sent_at: Instant,
        now: Instant,
        in_flight: usize,
    ) -> Duration {
        let interval =
            now - self.last_response.replace(now).map_or(sent_at, |last| last.max(sent_at));
        let (count, previous) =
            (u32::try_from(in_flight).unwrap_or(u32::MAX).max(1), self.mean_interval);
        let weight = count.max(8);
        self.mean_interval = match previous.is_zero() {
            true => interval / count,
            false => previous - previous / weight + interval / weight,
        };
        self.mean_interval.saturating_mul(count)
    }

    /// Halves the window once for all questions that were under way together. If a later question had a quick answer,
    /// only this one was hard, unless there are many of these. The usual time is halved, too: it may have been that of a
    /// queue, and is soon measured again.
    pub(super) fn record_failure(&mut self, sent_at: Instant) {
        if self.halved_at.is_some_and(|halved_at| halved_at > sent_at) {
            return;
        }
        if self.last_fast_sent_at.is_some_and(|fast_sent_at| fast_sent_at > sent_at)
            && self.outlier_budget >= RESPONSES_PER_OUTLIER
        {
            self.outlier_budget -= RESPONSES_PER_OUTLIER;
            return;
        }
        (self.size, self.halved_at) = ((self.size / 2).max(1), Some(Instant::now()));
        self.baseline /= 2;
    }
}
