//! Tells the Sentinel clients of this node when a master is gone. Some never ask again by themselves. Any node may be
//! a client's master, so each one that stops serving is announced.
//!
//! The messages bypass the bus: they hold only for the clients of this node, and applications must not get them.
use std::time::Duration;

use bytes::BytesMut;
use rand::seq::IndexedRandom as _;
use tokio::time::{Instant, sleep_until};

use crate::context::RedisContext;
use crate::pubsub::PubSubType;
use crate::resp::{RespVersion, write_push};
use crate::session::RedisSession;
use orbweb_config::HostPort;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const SWITCH_CHANNEL: &[u8] = b"+switch-master";
/// node-redis has no pattern that matches that channel, but asks again after any event.
const DOWN_PATTERN: &[u8] = b"[-+]sdown";

/// How a client has subscribed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Subscription {
    Channel,
    DownPattern,
    /// Lettuce subscribes to `*`.
    Everything,
}

/// The state of one subscribed connection.
#[derive(Debug)]
pub(crate) struct MasterWatch {
    subscription: Subscription,
    masters: Masters,
    check_at: Instant,
}

/// The nodes that a client may be using.
#[derive(Debug)]
struct Masters {
    local: HostPort,
    /// The peers that were up when this node last served.
    peers: Vec<HostPort>,
    /// The master that was announced because this node doesn't serve.
    substitute: Option<HostPort>,
}

#[derive(PartialEq, Debug)]
pub(crate) struct Switch {
    from: HostPort,
    to: HostPort,
}

impl RedisSession {
    /// Call this after the subscriptions have changed.
    pub(crate) fn update_master_watch(&mut self) {
        let has = |pubsub_type, name| self.subscriptions.contains(pubsub_type, name);
        let is_lettuce = self.fails_over && self.names.library.starts_with("Lettuce");
        let subscription = if has(PubSubType::Channels, SWITCH_CHANNEL) {
            Some(Subscription::Channel)
        } else if has(PubSubType::Patterns, DOWN_PATTERN) {
            Some(Subscription::DownPattern)
        } else {
            (is_lettuce && has(PubSubType::Patterns, b"*")).then_some(Subscription::Everything)
        };

        if subscription != self.master_watch.as_ref().map(|watch| watch.subscription) {
            let addresses = &self.service.context.addresses;
            self.master_watch = subscription.zip(addresses.local()).map(|(subscription, local)| {
                let masters = Masters { local, peers: addresses.peers(), substitute: None };
                Box::new(MasterWatch { subscription, masters, check_at: Instant::now() })
            });
        }
    }
}

impl MasterWatch {
    /// Waits until the client must use another node. Cancel-safe.
    pub(crate) async fn next_switch(&mut self, context: &RedisContext) -> Switch {
        loop {
            sleep_until(self.check_at).await;
            self.check_at = Instant::now() + CHECK_INTERVAL;

            let serves = context.store.is_serving() && !context.ports.is_leaving();
            // In a short outage, this node doesn't know whether its peers have failed, or it is cut off itself.
            let is_in_doubt = serves && context.store.has_outage(Duration::MAX);
            if !is_in_doubt
                && let Some(switch) = self.masters.update(serves, context.addresses.peers())
            {
                return switch;
            }
        }
    }

    /// Appends the message of a switch of the master with this name.
    pub(crate) fn write(
        &self,
        Switch { from, to }: &Switch,
        name: &str,
        version: RespVersion,
        out: &mut BytesMut,
    ) {
        let switch = format!("{name} {} {} {} {}", from.host, from.port, to.host, to.port);
        let down = format!("master {name} {} {}", from.host, from.port);
        let parts: &[&[u8]] = match self.subscription {
            Subscription::Channel => &[b"message", SWITCH_CHANNEL, switch.as_bytes()],
            Subscription::DownPattern => &[b"pmessage", DOWN_PATTERN, b"+sdown", down.as_bytes()],
            Subscription::Everything => &[b"pmessage", b"*", SWITCH_CHANNEL, switch.as_bytes()],
        };
        write_push(parts, version, out);
    }
}

impl Masters {
    fn update(&mut self, serves: bool, peers: Vec<HostPort>) -> Option<Switch> {
        if serves {
            let earlier = std::mem::replace(&mut self.peers, peers);
            let gone = earlier.into_iter().find(|peer| !self.peers.contains(peer));
            return Some(Switch { from: self.substitute.take().or(gone)?, to: self.local.clone() });
        } else if self.substitute.is_some() {
            return None;
        }

        // A node that is cut off sees no peer, and may have attracted the client while it lost them one by one.
        let candidates = if peers.is_empty() { &self.peers } else { &peers };
        self.substitute = candidates.choose(&mut rand::rng()).cloned();
        Some(Switch { from: self.local.clone(), to: self.substitute.clone()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(port: u16) -> HostPort {
        HostPort { host: "10.0.0.1".into(), port }
    }

    #[test]
    fn a_node_that_is_cut_off_sends_its_clients_away_until_it_serves_again() {
        let switch = |from, to| Some(Switch { from: node(from), to: node(to) });
        let mut masters = Masters { local: node(1), peers: vec![node(2)], substitute: None };

        assert_eq!(masters.update(true, vec![node(2), node(3)]), None);
        assert_eq!(masters.update(true, vec![node(3)]), switch(2, 1));
        assert_eq!(masters.update(false, vec![]), switch(1, 3));
        assert_eq!(masters.update(false, vec![]), None);
        assert_eq!(masters.update(true, vec![node(2)]), switch(3, 1));
        assert_eq!(masters.update(true, vec![node(2)]), None);
    }
}
