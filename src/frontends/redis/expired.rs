//! Publishes the names of expired keys, as Redis' keyspace notifications do. The owner of a key publishes it once the
//! removal is committed, so a notification is lost if that node fails just then.
use tokio::sync::mpsc;

use orbweb_client::bus::{Bus, BusSpace};
use orbweb_protocol::value::{KeySpace, ValueKey};

/// Publishes the keys that the engine reports, until it stops.
pub async fn publish_expired_keys(mut expired: mpsc::Receiver<Vec<ValueKey>>, bus: Bus) {
    while let Some(keys) = expired.recv().await {
        for key in keys {
            let KeySpace::Database(database @ ..KeySpace::DATABASES) = key.space() else {
                continue;
            };
            let by_key = [format!("__keyspace@{database}__:").as_bytes(), key.name()].concat();
            let by_event = format!("__keyevent@{database}__:expired");
            for (channel, message) in
                [(&by_key[..], &b"expired"[..]), (by_event.as_bytes(), key.name())]
            {
                bus.wait_for_capacity().await;
                if let Err(error) = bus.publish(BusSpace::Redis, channel, message) {
                    tracing::debug!(%error, "expired_keys.dropped");
                }
            }
            tokio::task::coop::consume_budget().await;
        }
    }
}
