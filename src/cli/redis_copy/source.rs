//! Finds out what the source is, before anything is changed in the target.
use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use url::Url;

use super::server::{Refusal, Server};
use crate::cli::redis_connection::{ServerInfo, database_in_url};

/// The parameters with which client libraries select a database.
const DATABASE_PARAMETERS: [&str; 3] = ["db", "database", "dbindex"];
/// Any key would do: the commands only read.
const PROBED_KEY: &str = "orbweb:redis-copy";

/// The database that the path or the query of a URL names.
pub(super) fn selected_database(url: &str) -> anyhow::Result<Option<u32>> {
    let mut selected = database_in_url(url)?;
    for (name, value) in Url::parse(url)?.query_pairs() {
        if DATABASE_PARAMETERS.contains(&&*name) {
            let number = value.parse().context("the database in a URL must be a number")?;
            ensure!(*selected.get_or_insert(number) == number, "a URL names two databases");
        }
    }
    Ok(selected)
}

/// Fails if the source doesn't have all its keys at the moment. A copy that `deletes` also needs a source with data.
pub(super) fn check_source(info: &ServerInfo, deletes: bool) -> anyhow::Result<()> {
    // Valkey has renamed the field.
    let has_mode = |mode| ["redis_mode", "server_mode"].iter().any(|it| info.text(it) == mode);
    let is_replica = ["slave", "replica"].contains(&info.text("role"));
    if has_mode("sentinel") {
        bail!(
            "the source is a Sentinel, which has no keys: `SENTINEL get-master-addr-by-name NAME` returns the address for --from"
        );
    } else if info.number("loading") + info.number("async_loading") > 0 {
        bail!("the source is still loading its data: wait until its `INFO` shows loading:0");
    } else if is_replica && info.text("master_link_status") != "up" {
        bail!(
            "the source is a replica without a link to its primary, so its data is old or missing: copy the primary"
        );
    } else if deletes && has_mode("cluster") {
        bail!(
            "the source is one node of a Redis Cluster: --delete would remove the keys of the others"
        );
    } else if deletes && info.databases().is_empty() {
        bail!(
            "the source has no keys, so --delete would remove all: check --from; to empty the target, send it FLUSHALL"
        );
    }
    Ok(())
}

/// The commands that only some servers have.
#[derive(Clone, Copy)]
pub(super) struct Features {
    /// `MEMORY USAGE`, which hosted servers may disable.
    pub(super) reports_memory: bool,
    /// TTLs of hash fields, since Redis 7.4 and Valkey 9.
    pub(super) has_field_ttls: bool,
}

impl Features {
    pub(super) fn probe(source: &mut Server) -> anyhow::Result<Self> {
        let mut refusal = |words: &[&'static str]| {
            let reply = source.call(words.iter().copied().map(Bytes::from).collect());
            reply.map(|_| None).or_else(|error| error.downcast().map(|it: Refusal| Some(it.text)))
        };
        // A server that has the command, but forbids or redirects it, may have such fields.
        let is_known = |text: String| ["NOPERM", "MOVED"].iter().any(|it| text.starts_with(it));
        Ok(Self {
            reports_memory: refusal(&["MEMORY", "USAGE", PROBED_KEY])?
                .is_none_or(|text| text.starts_with("MOVED")),
            has_field_ttls: refusal(&["HPTTL", PROBED_KEY, "FIELDS", "1", "field"])?
                .is_none_or(is_known),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_is_named_by_the_path_or_by_the_query() {
        for (url, expected) in [
            ("redis://host", Ok(None)),
            ("redis://host/2?timeout=5", Ok(Some(2))),
            ("redis://host?db=3", Ok(Some(3))),
            ("unix:///run/redis.sock?database=4", Ok(Some(4))),
            ("redis://host/5?dbindex=5", Ok(Some(5))),
            ("redis://host/1?db=2", Err("a URL names two databases")),
            ("redis://host?db=two", Err("the database in a URL must be a number")),
        ] {
            let found = selected_database(url).map_err(|error| error.to_string());
            assert_eq!(found, expected.map_err(str::to_owned), "{url}");
        }
    }
}
