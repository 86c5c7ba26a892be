//! `layout` and `layout_change`: which keys of the Redis databases are sharded.
use serde::{Deserialize, Serialize};

use super::{ApiMethod, run};
use crate::Api;
use crate::cluster_query::{ClusterQuery, NodeStats, QueryTarget};
use crate::error::ApiError;
use crate::params::Params;
use crate::schema::*;
use crate::state::ApiValues;
use orbweb_client::store::{ConversionProgress, LayoutChangeError};
use orbweb_config::ApiRight::{Manage, Read};
use orbweb_protocol::value::{KeySpace, Layout};

pub(super) const METHODS: &[ApiMethod] = &[
    ApiMethod {
        name: "layout",
        right: Read,
        summary: "Returns which keys of the Redis databases are sharded, and how far a conversion is.",
        params: &[],
        result: LAYOUT_RESULT,
        run: run!(values.layout),
    },
    ApiMethod {
        name: "layout_change",
        right: Manage,
        summary: "Starts to move the keys to another layout. Clients keep working meanwhile.",
        params: &[&[
            optional(
                "sharded",
                List(&Text, UNBOUNDED),
                "As in `values.sharded`. By default it stays as it is.",
            ),
            optional(
                "groups",
                List(&Text, UNBOUNDED),
                "As in `values.groups`. By default they stay as they are.",
            ),
        ]],
        result: LAYOUT_RESULT,
        run: run!(change_layout),
    },
];

object! {
    /// A running conversion.
    pub Conversion, CONVERSION:
    keys: u64 = required(Unsigned, "The keys that its databases had at the start; 0 until they are counted.");
    keys_moved: u64 = required(Unsigned, "The keys that it has moved, besides those that clients have needed first.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    error: Option<String> = optional(Text, "Why it waits, if it does.");
}

object! {
    /// Result of `layout` and `layout_change`.
    pub LayoutResult, LAYOUT_RESULT:
    sharded: Vec<String> = required(List(&Text, UNBOUNDED), "The sharded databases and prefixes. All other keys of a database are in one slot.");
    groups: Vec<String> = required(List(&Text, UNBOUNDED), "The key groups of the sharded keys, without the built-in ones.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    conversion: Option<Conversion> = optional(Object(CONVERSION), "Present while keys are moving to this layout.");
}

impl ApiValues {
    async fn layout(&self, fields: Params<'_>) -> Result<LayoutResult, ApiError> {
        fields.reject_unknown()?;
        self.describe_layout().await
    }

    async fn describe_layout(&self) -> Result<LayoutResult, ApiError> {
        let layout = self.0.latest_layout().await?;
        let mut conversion = None;
        if layout.previous.is_some() {
            let ConversionProgress { keys, keys_done, error, .. } =
                self.0.conversion_progress(&layout).await?;
            conversion = Some(Conversion { keys, keys_moved: keys_done, error });
        }
        let groups = layout.current.groups().configured().map(str::to_owned).collect();
        Ok(LayoutResult { sharded: layout.current.sharded(), groups, conversion })
    }
}

impl Api {
    async fn change_layout(&self, mut fields: Params<'_>) -> Result<LayoutResult, ApiError> {
        let sharded: Option<Vec<String>> = fields.nullable("sharded")?;
        let groups: Option<Vec<String>> = fields.nullable("groups")?;
        fields.reject_unknown()?;

        let current = self.values.describe_layout().await?;
        let wanted =
            Layout::new(&sharded.unwrap_or(current.sharded), &groups.unwrap_or(current.groups))
                .map_err(|error| ApiError::BadRequest(error.to_string()))?;
        // The way back from a running conversion is always open.
        if current.conversion.is_none() {
            self.check_fits(&wanted).await?;
        }

        self.values.0.change_layout(wanted).await.map_err(|error| match error {
            LayoutChangeError::Store(error) => error.into(),
            LayoutChangeError::Converting => ApiError::BadRequest(error.to_string()),
        })?;
        self.values.describe_layout().await
    }

    /// Fails if the keys that come into one slot exceed a node's memory for values, or if their size is unknown.
    async fn check_fits(&self, wanted: &Layout) -> Result<(), ApiError> {
        let store = &self.values.0;
        let layout = store.layout().await?;
        let may_gather = |database: &u8| {
            !wanted.agrees_with(&layout.current, *database) && !layout.current.is_whole(*database)
        };
        let databases: Vec<u8> = (0..KeySpace::DATABASES).filter(may_gather).collect();
        if databases.is_empty() {
            return Ok(());
        }

        let (stats, missing) =
            self.context.query(ClusterQuery::Survey, QueryTarget::All).await.parse::<NodeStats>();
        if !missing.is_empty() {
            return Err(ApiError::Unreachable(format!(
                "the sizes of the databases are unknown without {}",
                missing.join(", ")
            )));
        }

        let bytes_max = store.local_usage().map_or(u64::MAX, |usage| usage.bytes_max);
        let mut total = 0;
        for &database in &databases {
            let usages = stats.iter().flat_map(|(_, stats)| &stats.databases);
            let bytes: u64 =
                usages.filter(|usage| usage.database == database).map(|usage| usage.bytes).sum();
            total += bytes;
            if wanted.is_whole(database) && bytes > bytes_max {
                let [size, limit] = [bytes, bytes_max].map(|bytes| bytes / 1_000_000);
                return Err(ApiError::LimitExceeded(format!(
                    "database {database} has about {size} MB, and a node has {limit} MB for values"
                )));
            }
        }

        // Nodes know the sizes of databases, but not those of prefixes and groups.
        let divided: Vec<u8> =
            databases.into_iter().filter(|database| !wanted.is_whole(*database)).collect();
        if total > bytes_max && store.overflows_a_slot(wanted, &divided, bytes_max).await? {
            return Err(ApiError::LimitExceeded(format!(
                "a group, or the rest of a database beside its sharded prefixes, has more than the {} MB that a node has for values",
                bytes_max / 1_000_000
            )));
        }
        Ok(())
    }
}
