//! A backend that calls the server API of any node over HTTP, and repeats each call until it succeeds.
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rand::Rng;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::SharedSessionLog;
use crate::harness::client::Activity;
use crate::harness::endpoints::{Endpoints, MemoryEndpoints};
use crate::harness::http;
use crate::harness::trace::Trace;

/// Longer than a node's own timeout for a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(6);
/// The delay between two messages or rooms, and before a retry, in milliseconds.
const INTERVAL_MS: std::ops::RangeInclusive<u64> = 100..=600;
/// The rooms of the user at one time, well below the limit of stored subscriptions.
const ROOMS_MAX: usize = 20;

pub(super) struct Backend {
    pub(super) endpoints: MemoryEndpoints,
    pub(super) activity: watch::Receiver<Activity>,
    pub(super) log: SharedSessionLog,
    pub(super) trace: Trace,
    pub(super) rng: StdRng,
}

impl Backend {
    /// Sends numbered messages to a user's inbox.
    pub(super) async fn send_messages(mut self, user: &'static str) {
        for number in 0.. {
            self.wait_for_turn().await;
            let params =
                json!({ "users": [user], "data": number, "idempotency_key": number.to_string() });
            self.call("send", &params).await;
            self.log.borrow_mut().sent.insert(number);
        }
    }

    /// Subscribes a user to new rooms, and publishes one message in each. Unsubscribes from those that have arrived.
    pub(super) async fn add_rooms(mut self, user: &'static str) {
        let mut rooms = Vec::new();
        let subscription =
            |room: u64| json!({ "user": user, "channel": format!("chat:room{room}") });
        for number in 0.. {
            self.wait_for_turn().await;
            if rooms.len() < ROOMS_MAX && self.log.borrow().has_phone_started {
                self.call("subscribe", &subscription(number)).await;
                let channel = &subscription(number)["channel"];
                self.call("publish", &json!({ "channel": channel, "data": number })).await;
                self.log.borrow_mut().rooms.insert(number);
                rooms.push(number);
            }
            let received =
                rooms.iter().position(|room| self.log.borrow().rooms_received.contains(room));
            if let Some(index) = received {
                self.call("unsubscribe", &subscription(rooms.remove(index))).await;
            }
        }
    }

    async fn wait_for_turn(&mut self) {
        sleep(Duration::from_millis(self.rng.random_range(INTERVAL_MS))).await;
        if self.activity.wait_for(|activity| *activity == Activity::Publish).await.is_err() {
            std::future::pending().await
        }
    }

    async fn call(&mut self, method: &str, params: &Value) {
        loop {
            let node = self.endpoints.choose(None, &mut self.rng);
            match timeout(CALL_TIMEOUT, self.post(node, method, params)).await {
                Ok(Ok(())) => {
                    return self
                        .trace
                        .log_verbose(format_args!("backend: {method} {params} on {node:?}"));
                }
                failure => self.trace.log(format_args!(
                    "backend: {method} {params} on {node:?} failed: {:?}",
                    failure.map(|it| it.map_err(|error| error.to_string()))
                )),
            }
            sleep(Duration::from_millis(self.rng.random_range(INTERVAL_MS))).await;
        }
    }

    async fn post(&self, node: Option<usize>, method: &str, params: &Value) -> anyhow::Result<()> {
        let node = node.context("no node is running")?;
        let response =
            http::post(&self.endpoints, node, &format!("/api/{method}"), &params.to_string())
                .await?;
        ensure!(response.contains("\"result\""), "no result: {response}");
        Ok(())
    }
}
