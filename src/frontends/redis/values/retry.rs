//! Retries of a command whose keys other clients keep changing.
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::resp::Resp;

/// How long a command is retried while other clients keep changing its keys.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of retries without delay. After them, clients back off to let each other finish.
const IMMEDIATE_RETRIES: u32 = 2;
/// Upper bound of the random backoff.
const BACKOFF_MS_MAX: u32 = 16;

/// The retry state of a command whose keys other clients keep changing.
#[derive(Debug, Default)]
pub struct ConflictRetry {
    failures: u32,
    first_failure: Option<Instant>,
}

impl ConflictRetry {
    /// Waits before the next attempt. Fails once the conflict timeout has expired.
    pub async fn backoff(&mut self) -> Result<(), Resp> {
        if self.first_failure.get_or_insert_with(Instant::now).elapsed() > CONFLICT_TIMEOUT {
            let text = "TRYAGAIN other clients keep changing the keys; nothing was written";
            return Err(Resp::static_error(text));
        }
        self.failures += 1;
        if self.failures > IMMEDIATE_RETRIES {
            let backoff_ms = rand::random_range(0..self.failures.min(BACKOFF_MS_MAX));
            sleep(Duration::from_millis(backoff_ms.into())).await;
        }
        Ok(())
    }
}
