//! Lets `log.level` name a part of the program as `orbweb::NAME`, whichever crate has it.

/// The names, and the `tracing` targets that they stand for. The links between nodes log as `orbweb::peers` themselves.
const ALIASES: [(&str, &str); 18] = [
    ("api", "orbweb_api"),
    ("bus", "orbweb_client::bus"),
    ("data_dir", "orbweb_storage"),
    ("engine", "orbweb_engine"),
    ("gateway", "orbweb_gateway"),
    ("gatewayworker", "orbweb_gatewayworker"),
    ("hooks", "orbweb_hooks"),
    ("log", "orbweb_runtime::log"),
    ("membership", "orbweb_membership"),
    ("memory", "orbweb_runtime::memory"),
    ("outbox_table", "orbweb_postgres"),
    ("ports", "orbweb_ports"),
    ("pusher", "orbweb_pusher"),
    ("redis", "orbweb_redis"),
    ("store", "orbweb_client::store"),
    ("traces", "orbweb_client::traces"),
    ("upkeep", "orbweb::node::maintenance"),
    ("workerman", "orbweb_workerman"),
];

/// Replaces the names in a filter with their targets.
pub(super) fn resolve(filter: &str) -> String {
    let resolve = |directive: &str| {
        let path = directive.trim().strip_prefix("orbweb::")?;
        let (name, rest) = path.split_at(path.find([':', '=', '[']).unwrap_or(path.len()));
        let (_, target) = ALIASES.iter().find(|(alias, _)| *alias == name)?;
        Some(format!("{target}{rest}"))
    };
    let directives = filter.split(',').map(|it| resolve(it).unwrap_or_else(|| it.to_owned()));
    directives.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_names_are_replaced() {
        assert_eq!(
            resolve("info,orbweb::gateway::shard=debug,orbweb::data_dir,orbweb::peers=off"),
            "info,orbweb_gateway::shard=debug,orbweb_storage,orbweb::peers=off"
        );
    }
}
