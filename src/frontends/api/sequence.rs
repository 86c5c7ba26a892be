//! Runs the commands of one request in order, because a later one may depend on an earlier one. Consecutive publications
//! don't wait for each other.
use serde_json::value::RawValue;

use super::Api;
use super::call::authorize;
use super::concurrency::run_buffered;
use super::error::ApiError;
use super::methods::channels::{BroadcastResult, only_result};
use super::params::Params;
use super::publications::{Broadcast, Outcomes};
use super::requester::with_deadline;
use super::results::to_raw;
use orbweb_config::ApiKey;

/// A method and its parameters.
pub(super) struct Call<'a> {
    pub(super) method: &'a str,
    pub(super) body: &'a [u8],
}

pub(super) type CallResult = Result<Box<RawValue>, ApiError>;

/// The format of the result of a command that publishes.
enum ResultKind {
    Publish,
    Broadcast,
    Send { users: Vec<String> },
}

pub(super) fn is_publication(method: &str) -> bool {
    matches!(method, "publish" | "broadcast" | "send")
}

impl Api {
    /// Returns one result for each call.
    pub(super) async fn call_in_order(&self, key: &ApiKey, calls: &[Call<'_>]) -> Vec<CallResult> {
        let mut results = Vec::with_capacity(calls.len());
        while let rest @ [first, ..] = &calls[results.len()..] {
            match rest.iter().take_while(|call| is_publication(call.method)).count() {
                0 => results.push(self.call(key, first.method, first.body).await),
                count => {
                    results.extend(with_deadline(self.publish_together(key, &rest[..count])).await)
                }
            }
        }
        results
    }

    async fn publish_together(&self, key: &ApiKey, calls: &[Call<'_>]) -> Vec<CallResult> {
        let (mut kinds, mut broadcasts) = (Vec::new(), Vec::new());
        for call in calls {
            kinds.push(self.parse_publication(key, call).map(|(kind, broadcast)| {
                broadcasts.push(broadcast);
                kind
            }));
        }

        let mut outcomes = self.publish_all(broadcasts).await.into_iter();
        let mut futures = Vec::with_capacity(calls.len());
        for (call, kind) in calls.iter().zip(kinds) {
            let published = kind.map(|kind| (kind, outcomes.next().unwrap_or_default()));
            futures.push(async move {
                self.record_call(key, call.method, self.publication_result(published).await)
            });
        }
        run_buffered(futures.into_iter()).await
    }

    fn parse_publication(
        &self,
        key: &ApiKey,
        call: &Call<'_>,
    ) -> Result<(ResultKind, Broadcast), ApiError> {
        authorize(key, call.method)?;
        let fields = Params::parse(call.body)?;
        Ok(match call.method {
            "publish" => (ResultKind::Publish, self.parse_publish(fields)?),
            "broadcast" => (ResultKind::Broadcast, self.parse_broadcast(fields)?),
            _ => {
                let (users, broadcast) = self.parse_send(fields)?;
                (ResultKind::Send { users }, broadcast)
            }
        })
    }

    async fn publication_result(
        &self,
        published: Result<(ResultKind, Outcomes), ApiError>,
    ) -> CallResult {
        let (kind, outcomes) = published?;
        Ok(match kind {
            ResultKind::Publish => to_raw(&only_result(outcomes)?),
            ResultKind::Broadcast => to_raw(&BroadcastResult::from(outcomes)),
            ResultKind::Send { users } => to_raw(&self.send_result(users, outcomes).await),
        })
    }
}
