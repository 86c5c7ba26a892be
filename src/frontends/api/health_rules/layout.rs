//! The rules that advise another layout of the Redis databases.
use super::{Problem, with_diagnostics};
use crate::NodeReport;

/// From this share of a node's memory for values, in percent, a whole database is close to its limit.
const LARGE_DATABASE_PERCENT: u64 = 75;

/// Reports the whole database that is closest to what one node holds.
pub(super) fn large_database(nodes: &[NodeReport]) -> Vec<Problem> {
    let databases =
        with_diagnostics(nodes).filter_map(|(node, it)| Some((&node.name, it.largest_database?)));
    let largest = databases.max_by_key(|(_, (_, percent))| *percent);
    let Some((name, (database, percent @ LARGE_DATABASE_PERCENT..))) = largest else {
        return Vec::new();
    };
    let description = format!(
        "database {database} uses {percent} % of the memory for values on {name}, and is in one slot"
    );
    let remedy = format!(
        "add memory, or spread it or its largest prefix over all nodes with `orbweb layout --shard {database}:PREFIX`"
    );
    vec![Problem::new(description, &remedy)]
}

pub(super) fn cross_slot(nodes: &[NodeReport]) -> Vec<Problem> {
    let count: u64 = with_diagnostics(nodes).map(|(_, it)| it.cross_slot).sum();
    let description = format!(
        "{count} scripts or moves have used sharded keys of several slots, so they weren't atomic"
    );
    let remedy = "put their database into one slot with `orbweb layout --whole DATABASE`, or give their keys one {tag}";
    (count > 0).then(|| Problem::new(description, remedy)).into_iter().collect()
}
