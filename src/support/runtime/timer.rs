//! The timer for a node's periodic work. All its tickers count from the same instant, so those that are due together
//! share one wake-up. On an idle node, waking the thread costs more than the work does.
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// The source of a node's tickers.
#[derive(Clone, Copy, Debug)]
pub struct Timer {
    origin: Instant,
}

impl Default for Timer {
    fn default() -> Self {
        Self { origin: Instant::now() }
    }
}

impl Timer {
    /// Ticks at once, and then at each multiple of `period` since the origin. Missed ticks are skipped. Use a multiple
    /// of the engine's 50 ms.
    pub fn ticker(self, period: Duration) -> Interval {
        let now = Instant::now();
        let into_period = (now - self.origin).as_nanos() % period.as_nanos();
        let last_tick = now - Duration::from_nanos_u128(into_period);

        let mut ticker = interval_at(last_tick, period);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Skip);
        ticker
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn tickers_stay_in_step_whenever_they_start_or_stall() {
        let ms = Duration::from_millis;
        let timer = Timer::default();
        advance(ms(137)).await;

        let mut ticker = timer.ticker(ms(50));
        let mut next_tick_ms = async || {
            ticker.tick().await;
            timer.origin.elapsed().as_millis()
        };
        assert_eq!([next_tick_ms().await, next_tick_ms().await], [137, 150]);

        advance(ms(173)).await;
        assert_eq!([next_tick_ms().await, next_tick_ms().await], [323, 350]);
    }
}
