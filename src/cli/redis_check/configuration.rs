//! Finds what applications may rely on besides commands: notifications, eviction, a password, persistence and the
//! topology.
use crate::cli::redis_connection::{RedisConnection, ServerInfo};
use orbweb_redis::resp::Resp;
use orbweb_redis::values::DATABASES;
use orbweb_runtime::sanitize::single_line;

/// The effect of a finding on a migration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Severity {
    /// Applications break unless the operator changes something.
    Breaks,
    /// The server hides something that may break applications.
    Inconclusive,
    /// Applications work unchanged, but only if the nodes get a setting.
    NeedsSetting,
    /// The operator should know it.
    Note,
}

/// The settings that `INFO` omits. Hosted servers refuse `CONFIG`, so a setting may be unknown.
#[derive(Debug, Default)]
pub(super) struct ServerSettings {
    notifications: Option<String>,
    save: Option<String>,
    /// Whether a client has subscribed to a notification channel by its name.
    has_notification_subscriber: bool,
    /// Whether this check needed a password, as the applications then do.
    has_password: bool,
}

impl ServerSettings {
    pub(super) fn read(redis: &mut RedisConnection) -> Self {
        let has_password = redis.has_password;
        let mut last_item = |command: [&str; 3]| match redis.call(&command) {
            Ok(Resp::Array(ref items)) if let Some(Resp::Bulk(text)) = items.last() => {
                Some(single_line(&String::from_utf8_lossy(text)))
            }
            _ => None,
        };
        Self {
            notifications: last_item(["CONFIG", "GET", "notify-keyspace-events"]),
            save: last_item(["CONFIG", "GET", "save"]),
            has_notification_subscriber: last_item(["PUBSUB", "CHANNELS", "__key*@*__:*"])
                .is_some(),
            has_password,
        }
    }
}

pub(super) fn findings(info: &ServerInfo, settings: &ServerSettings) -> Vec<(Severity, String)> {
    let mut findings = Vec::from_iter(notifications(info, settings));
    let mut add = |applies: bool, severity, text: &str| {
        findings.extend(applies.then(|| (severity, text.to_owned())));
    };
    let (policy, evicted) = (info.text("maxmemory_policy"), info.number("evicted_keys"));
    let text = format!(
        "eviction: the policy is {policy}, and {evicted} keys were evicted; list your caches in `values.caches` \
        and size them with `values.memory_max`, or a full node refuses new values"
    );
    add(
        evicted > 0 || (info.number("maxmemory") > 0 && policy != "noeviction"),
        Severity::Breaks,
        &text,
    );
    let text = "password: your applications log in, and a node without a password refuses that; \
        set `redis.password` to the same password on all nodes";
    add(settings.has_password, Severity::NeedsSetting, text);
    let last = info.databases().last().map_or(0, |(number, _)| *number);
    let text = format!("database {last} has keys; nodes have the databases 0 to {}", DATABASES - 1);
    add(last >= DATABASES.into(), Severity::Breaks, &text);
    let text =
        "this is one node of a Redis Cluster: check each, and use clients for a single Redis";
    add(info.number("cluster_enabled") == 1, Severity::Breaks, text);
    let text = "this is a replica, which doesn't see all commands: check its primary, too";
    add(info.text("role") == "slave", Severity::Note, text);
    let saves = settings.save.as_ref().is_some_and(|schedule| !schedule.is_empty());
    let text = "this Redis saves its data to disk; so do nodes, in their `data_dir`, which needs up to twice the size of the data";
    add(saves || info.number("aof_enabled") == 1, Severity::Note, text);
    findings
}

fn notifications(info: &ServerInfo, settings: &ServerSettings) -> Option<(Severity, String)> {
    let unsupported = |evidence: &str| {
        let text = format!(
            "keyspace notifications: {evidence}; nodes send only the event `expired`, and only with `values.notify_expired`"
        );
        Some((Severity::Breaks, text))
    };
    match &settings.notifications {
        // `K` and `E` select the channels, and the other letters the events. Redis needs both.
        Some(flags) if flags.contains(['K', 'E']) && flags.contains(|it| !"KE".contains(it)) => {
            unsupported(&format!("notify-keyspace-events is \"{flags}\""))
        }
        Some(_) => None,
        None if settings.has_notification_subscriber => unsupported("a client subscribes to them"),
        None => {
            let has_patterns = info.number("pubsub_patterns") > 0;
            let text = "this Redis refuses CONFIG GET: make sure that its notify-keyspace-events is empty, \
                or has only expiries and you set `values.notify_expired`";
            Some((if has_patterns { Severity::Inconclusive } else { Severity::Note }, text.into()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Severity::{Breaks, Inconclusive, Note};
    use super::*;

    #[test]
    fn each_setting_has_its_severity() {
        for (info, notifications, expected) in [
            ("maxmemory:0\r\nmaxmemory_policy:allkeys-lru\r\ndb15:keys=1", Some("KE"), None),
            ("maxmemory:9\r\nmaxmemory_policy:noeviction", Some("x"), None),
            ("maxmemory:9\r\nmaxmemory_policy:volatile-lru", Some(""), Some(Breaks)),
            ("evicted_keys:7", Some(""), Some(Breaks)),
            ("db3:keys=1\r\ndb16:keys=1", Some(""), Some(Breaks)),
            ("cluster_enabled:1", Some(""), Some(Breaks)),
            ("role:slave", Some(""), Some(Note)),
            ("aof_enabled:1", Some(""), Some(Note)),
            ("", Some("xE"), Some(Breaks)),
            ("pubsub_patterns:0", None, Some(Note)),
            ("pubsub_patterns:1", None, Some(Inconclusive)),
        ] {
            let notifications = notifications.map(str::to_owned);
            let settings = ServerSettings { notifications, ..ServerSettings::default() };
            let found = findings(&ServerInfo::parse(info), &settings);
            let severities: Vec<_> = found.iter().map(|(severity, _)| *severity).collect();
            assert_eq!(severities, Vec::from_iter(expected), "{info} {settings:?}");
        }
    }
}
