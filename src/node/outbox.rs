//! Lets this node publish the rows of a PostgreSQL outbox table, if it is the cluster's designated reader.
use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use tokio::sync::OnceCell;

use super::context::LocalNodeContext;
use orbweb_api::{Api, NodeContext as _, NodeRef, ServingState};
use orbweb_config::Config;
use orbweb_postgres::batch::{CommandFailure, RowId};
use orbweb_postgres::{ClusterIdentity, OutboxNode, OutboxSettings, SettingsError};
use orbweb_protocol::identity::ClusterId;
use orbweb_protocol::ids::NodeId;
use orbweb_runtime::offload::offload;

pub(crate) mod standalone_id;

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
    node_context: Arc<LocalNodeContext>,
    /// The API with the current configuration.
    api: Arc<ArcSwap<Api>>,
    /// The id in the data directory, once it has been read.
    standalone_id: OnceCell<Option<ClusterId>>,
}

impl OutboxReader {
    pub(super) fn new(
        local_node: NodeId,
        settings: &OutboxSettings,
        node_context: Arc<LocalNodeContext>,
        api: Arc<ArcSwap<Api>>,
    ) -> Self {
        Self {
            local_node: local_node.into(),
            table: settings.table().to_owned(),
            node_context,
            api,
            standalone_id: OnceCell::new(),
        }
    }

    /// The id that this node has or had as a standalone node with a data directory.
    async fn standalone_id(&self) -> io::Result<Option<ClusterId>> {
        let Some(dir) = self.node_context.data_dir.clone() else { return Ok(None) };
        let is_standalone = self.node_context.is_standalone();
        let load = move || match is_standalone {
            true => standalone_id::read_or_create(&dir).map(Some),
            false => standalone_id::read(&dir),
        };
        self.standalone_id.get_or_try_init(|| async { offload(load).await? }).await.copied()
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

    async fn cluster(&self) -> io::Result<Option<ClusterIdentity>> {
        let context = &self.node_context;
        let standalone_id = self.standalone_id().await?;
        let id = match context.is_standalone() {
            true => standalone_id.or(Some(ClusterId::new(0, self.local_node.incarnation.0 as u64))),
            false => context.cluster_id(),
        };
        Ok(id.map(|id| ClusterIdentity {
            id,
            former_id: standalone_id,
            name: context.cluster_name.clone(),
            is_durable: context.data_dir.is_some(),
        }))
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
