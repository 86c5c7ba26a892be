//! Gives an empty cluster the layout of its backup. A database that was sharded may not fit into one node.
use std::io::Write;

use anyhow::bail;
use serde_json::json;

use crate::cli::backup::cluster::Cluster;
use crate::cli::layout::POLL_INTERVAL;
use orbweb_api::LayoutResult;
use orbweb_protocol::value::Layout;

pub(super) fn adopt(layout: &Layout, cluster: &Cluster, out: &mut dyn Write) -> anyhow::Result<()> {
    let wanted = json!({ "sharded": layout.sharded(), "groups": Vec::from_iter(layout.groups().configured()) });
    writeln!(out, "using the layout of the backup: {wanted}")?;

    let mut result = cluster.call("layout_change", &wanted)?;
    while let Some(conversion) = serde_json::from_value::<LayoutResult>(result)?.conversion {
        if let Some(error) = conversion.error {
            bail!("the change of the layout waits: {error}");
        }
        std::thread::sleep(POLL_INTERVAL);
        result = cluster.call("layout", &json!({}))?;
    }
    Ok(())
}
