//! Application-level pings. The node checks all clients at a fixed interval. A client that has been idle for some
//! checks gets a message, which the application's browser code answers. A client that stays idle for too long is
//! closed.
use std::rc::Rc;
use std::time::Duration;

use super::EventLoop;
use crate::framing::Outgoing;
use crate::settings::{ListenerSettings, Pings};
use orbweb_gateway::Cause;

/// The action that an idle check takes for a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum IdleAction {
    Wait,
    Ping,
    Close,
}

impl Pings {
    /// The interval between idle checks; `None` if they are off.
    pub(crate) fn check_interval(&self) -> Option<Duration> {
        let checks_per_interval = if self.unanswered_max > 0 { 2 } else { 1 };
        (!self.interval.is_zero()).then(|| self.interval / checks_per_interval)
    }

    /// `idle_checks` counts the checks since the client's last message.
    fn action(&self, idle_checks: u32) -> IdleAction {
        let limited = self.unanswered_max > 0;
        if limited && idle_checks >= self.unanswered_max.saturating_mul(2).saturating_add(2) {
            return IdleAction::Close;
        }
        match idle_checks >= 2 && (!limited || idle_checks % 2 == 1) && !self.message.is_empty() {
            true => IdleAction::Ping,
            false => IdleAction::Wait,
        }
    }
}

impl EventLoop {
    /// Checks the clients of a listener, unless no worker is available: their messages aren't read then.
    pub(crate) fn check_idle_clients(&mut self, listener: &Rc<ListenerSettings>) {
        if !self.has_workers() {
            return;
        }
        let mut ping = Outgoing::new(listener.pings.message.as_bytes());
        let clients = self
            .clients
            .by_id
            .values()
            .filter(|it| it.is_open() && Rc::ptr_eq(&it.listener, listener));
        for id in clients.map(|client| client.id).collect::<Vec<_>>() {
            let is_read = !self.has_backpressure(id);
            let Some(client) = self.clients.by_id.get_mut(&id) else { continue };

            // A client's heartbeats wait in its socket while its worker is behind. It still gets pings, which it may expect.
            client.idle_checks = client.idle_checks.saturating_add(1);
            if !is_read && listener.pings.action(client.idle_checks) == IdleAction::Close {
                client.idle_checks -= 2;
            }

            match listener.pings.action(client.idle_checks) {
                IdleAction::Wait => {}
                IdleAction::Ping => self.clients.send(id, &mut ping, &mut self.writes),
                IdleAction::Close => {
                    let reason = "a client was idle for longer than `gatewayworker.pings_unanswered_max` allows";
                    self.record_refusal(id, Cause::Silent, || reason.to_owned());
                    self.drop_client(id);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn actions(unanswered_max: u32, message: &str) -> Vec<IdleAction> {
        let interval = Duration::from_secs(4);
        let pings = Pings { interval, unanswered_max, message: message.to_owned() };
        (1..=6).map(|idle_checks| pings.action(idle_checks)).collect()
    }

    #[test]
    fn idle_clients_are_pinged_and_then_closed() {
        use IdleAction::{Close, Ping, Wait};
        assert_eq!(actions(0, "p"), [Wait, Ping, Ping, Ping, Ping, Ping]);
        assert_eq!(actions(0, ""), [Wait; 6]);
        assert_eq!(actions(1, "p"), [Wait, Wait, Ping, Close, Close, Close]);
        assert_eq!(actions(2, "p"), [Wait, Wait, Ping, Wait, Ping, Close]);
        assert_eq!(actions(2, "")[4..], [Wait, Close]);
    }

    #[test]
    fn checks_are_twice_as_frequent_with_a_limit() {
        let interval = Duration::from_secs(4);
        let pings = Pings { interval, ..Pings::default() };
        assert_eq!(
            (Pings::default().check_interval(), pings.check_interval()),
            (None, Some(interval))
        );
        assert_eq!(Pings { unanswered_max: 1, ..pings }.check_interval(), Some(interval / 2));
    }
}
