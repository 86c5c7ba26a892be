//! Lets this node publish the rows of a PostgreSQL outbox table, if it is the cluster's designated reader.
use std::sync::Arc;

use arc_swap::ArcSwap;
use async_trait::async_trait;

use orbweb_api::{Api, NodeContext, NodeRef, ServingState};
use orbweb_config::Config;
use orbweb_postgres::batch::{CommandFailure, RowId};
use orbweb_postgres::{OutboxNode, OutboxSettings, SettingsError};
use orbweb_protocol::ids::NodeId;

/// Returns the outbox settings, or `None` if no outbox is configured.
pub fn outbox_settings(config: &Config) -> Result<Option<OutboxSettings>, SettingsError> {
    let outbox = &config.outbox;
    let Some(database) = &outbox.database else { return Ok(None) };
    OutboxSettings::new(database.expose(), &outbox.table, outbox.ca.as_deref()).map(Some)
}

/// This node in its role as outbox reader.
pub(super) struct OutboxReader {
    local_node: NodeRef,
    /// The table name. The node that the ring assigns to this name reads the table.
    table: String,
    node_context: Arc<dyn NodeContext>,
    /// The API with the current configuration.
    api: Arc<ArcSwap<Api>>,
}

impl OutboxReader {
    pub(super) fn new(
        local_node: NodeId,
        settings: &OutboxSettings,
        node_context: Arc<dyn NodeContext>,
        api: Arc<ArcSwap<Api>>,
    ) -> Self {
        Self {
            local_node: local_node.into(),
            table: settings.table().to_owned(),
            node_context,
            api,
        }
    }
}

#[async_trait]
impl OutboxNode for OutboxReader {
    async fn is_reader(&self) -> bool {
        let is_serving = self.node_context.report().serving != ServingState::No;
        is_serving
            && self.node_context.locate(&format!("outbox {}", self.table)).await.owner.as_ref()
                == Some(&self.local_node)
    }

    async fn call(&self, id: &RowId, method: &str, payload: &str) -> Result<(), CommandFailure> {
        let key = format!("{} {} {}", self.table, id.number, id.xmin);
        let result = self.api.load_full().call_for_row(method, payload.as_bytes(), &key).await;
        result.map_err(|error| match error.is_temporary() {
            true => CommandFailure::Retryable(error.to_string()),
            false => CommandFailure::Refused(error.to_string()),
        })
    }
}
