//! `layout` and `layout_change`: which keys of the Redis databases are sharded.
use serde::{Deserialize, Serialize};

use super::{ApiMethod, run};
use crate::error::ApiError;
use crate::params::Params;
use crate::schema::*;
use crate::state::ApiValues;
use orbweb_client::store::{ConversionProgress, LayoutChangeError};
use orbweb_config::ApiRight::{Manage, Read};
use orbweb_protocol::value::Layout;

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
        run: run!(values.change_layout),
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

    async fn change_layout(&self, mut fields: Params<'_>) -> Result<LayoutResult, ApiError> {
        let (sharded, groups) = (fields.nullable("sharded")?, fields.nullable("groups")?);
        fields.reject_unknown()?;
        let current = self.describe_layout().await?;
        let (sharded, groups): (Vec<String>, Vec<String>) =
            (sharded.unwrap_or(current.sharded), groups.unwrap_or(current.groups));
        let wanted = Layout::new(&sharded, &groups)
            .map_err(|error| ApiError::BadRequest(error.to_string()))?;
        self.0.change_layout(wanted).await.map_err(|error| match error {
            LayoutChangeError::Store(error) => error.into(),
            LayoutChangeError::Converting => ApiError::BadRequest(error.to_string()),
            LayoutChangeError::TooLarge { .. } => ApiError::LimitExceeded(error.to_string()),
        })?;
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
