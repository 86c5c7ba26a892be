//! The AIMD window: how many concurrent requests a backend gets. It doesn't manage the queue.
use std::time::Duration;

use tokio::time::Instant;

/// The window size before the first response. Even a single-process server with a short listen backlog accepts this
/// many requests.
pub(super) const INITIAL_SIZE: usize = 4;
/// The number of responses that the baseline latency averages, and the number that is needed before the window grows
/// beyond [`INITIAL_SIZE`].
const SAMPLES: u32 = 8;
const SAMPLES_MIN: u32 = 4;
/// An outlier is a request that fails while later ones are fast. One outlier is tolerated per this many responses.
const RESPONSES_PER_OUTLIER: u32 = 16;
/// Maximum number of consecutive outliers that are tolerated.
const OUTLIERS_MAX: u32 = 4;
/// If requests are queued and the window hasn't grown for this long, the baseline latency is measured again.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The adaptive limit of in-flight requests.
#[derive(Debug)]
pub(super) struct Window {
    pub(super) size: usize,
    size_max: usize,
    fast_threshold: Duration,
    /// The mean latency while few requests are in flight, and the number of samples in it.
    baseline: Duration,
    samples: u32,
    /// When the last response arrived, and the mean interval between responses.
    last_response: Option<Instant>,
    mean_interval: Duration,
    /// The send time of the newest request that got a fast response.
    last_fast_sent_at: Option<Instant>,
    /// A token bucket: each response adds one token, and each tolerated outlier takes [`RESPONSES_PER_OUTLIER`].
    outlier_budget: u32,
    halved_at: Option<Instant>,
    /// When the window last grew or was large enough.
    last_progress_at: Instant,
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
            last_progress_at: Instant::now(),
        }
    }

    /// Grows the window if requests are queued and responses are fast, by the fixed threshold or by this backend's
    /// baseline. Queueing inside a backend raises its latency long before requests time out, so the baseline is
    /// measured while few requests are in flight. It is a mean, because a single fast response says nothing about the
    /// others.
    ///
    /// A backend may respond in any order, and to some requests never. So the estimated time to complete all in-flight
    /// requests must be short, too.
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
            self.last_progress_at = now;
        } else if latency <= threshold && drain_time <= threshold {
            self.last_progress_at = now;
            if self.size < INITIAL_SIZE || self.samples >= SAMPLES_MIN {
                self.size = (self.size + 1).min(self.size_max);
            }
        } else if self.size > INITIAL_SIZE && self.last_progress_at.elapsed() > STALL_TIMEOUT {
            (self.size, self.last_progress_at) = (INITIAL_SIZE, now);
        }
    }

    /// Estimates how long the backend needs for as many responses as there are requests in flight.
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

    /// Halves the window, once for all requests that were in flight together. If a later request got a fast response,
    /// this one is an outlier and is ignored, unless outliers are frequent. The baseline is halved, too: it may have
    /// included queueing, and is soon measured again.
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
