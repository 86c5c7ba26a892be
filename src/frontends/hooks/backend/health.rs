//! Tells a backend that fails from one that only rejects, or trips over, the requests of one client.
use std::sync::Mutex;

use crate::error::HookError;
use orbweb_runtime::faults::{Fault, Faults};
use orbweb_runtime::tasks::lock;

/// A backend that can be reached fails once it has failed this many callers in a row.
const CALLERS_MIN: usize = 5;

/// Sets and clears the fault of one hook.
#[derive(Debug)]
pub(super) struct HookHealth {
    hook: String,
    faults: Faults,
    /// The connections whose calls have failed since the last success; at most [`CALLERS_MIN`].
    callers: Mutex<Vec<String>>,
}

impl HookHealth {
    pub(super) fn new(hook: &str, faults: Faults) -> Self {
        Self { hook: hook.to_owned(), faults, callers: Mutex::default() }
    }

    /// `client` is empty for webhooks and the server API, whose calls each count.
    pub(super) fn record(&self, client: &str, error: Option<&HookError>) {
        let mut callers = lock(&self.callers);
        let Some(error) = error else {
            if !std::mem::take(&mut *callers).is_empty() {
                self.faults.update_for(Fault::HookFails, &self.hook, None::<&str>);
            }
            return;
        };

        // The probes of an open breaker have the cause. And many backends turn strangers away with a status.
        let is_rejection =
            !client.is_empty() && matches!(error, HookError::Status(400..=403 | 419 | 422 | 429));
        if is_rejection || *error == HookError::CircuitOpen {
            return;
        }

        let is_new = client.is_empty() || callers.iter().all(|known| known != client);
        if is_new && callers.len() < CALLERS_MIN {
            callers.push(client.to_owned());
        }
        if callers.len() == CALLERS_MIN || matches!(error, HookError::Unreachable(_)) {
            let cause = format!("`{}`: {error}", self.hook);
            self.faults.update_for(Fault::HookFails, &self.hook, Some(cause));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hook_fails_only_if_it_fails_several_clients_and_until_it_answers() {
        let health = HookHealth::new("shop", Faults::default());
        let fails_after = |clients: &str, status| {
            for client in clients.split(' ') {
                health.record(client, Some(&HookError::Status(status)));
            }
            !health.faults.current().is_empty()
        };
        assert!(!fails_after("a a a a a a", 500));
        assert!(!fails_after("a b c d e f", 401));
        assert!(fails_after("a b c d e", 500));

        health.record("f", None);
        assert!(!fails_after("a", 500));
    }
}
