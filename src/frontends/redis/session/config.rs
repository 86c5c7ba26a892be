//! `CONFIG GET` and `CONFIG SET`. The settings describe the node in Redis' terms. Clients can't change them, but a
//! request for what is already so succeeds: applications send such requests whenever they start.
use std::collections::BTreeMap;

use super::RedisSession;
use crate::errors::{SYNTAX, quoted};
use crate::glob;
use crate::resp::Resp;
use crate::values::DATABASES;
use orbweb_ports::yield_if_due;

/// A setting of Redis that client libraries query.
struct Setting {
    name: &'static str,
    value: fn(&RedisSession) -> String,
    /// Whether the current value, the first argument, fulfils a request for the second.
    fulfils: fn(&str, &str) -> bool,
    /// What the operator can do about any other request.
    remedy: &'static str,
}

const SETTINGS: [Setting; 7] = [
    Setting {
        name: "appendonly",
        value: |_| "no".into(),
        fulfils: str::eq_ignore_ascii_case,
        remedy: "nodes keep their data in `data_dir`, and `data_sync` says when they write it",
    },
    Setting {
        name: "databases",
        value: |_| DATABASES.to_string(),
        fulfils: str::eq,
        remedy: "the number is fixed",
    },
    Setting {
        name: "maxmemory",
        value: |session| session.service.context.memory.max().to_string(),
        fulfils: |current, wanted| parse_size(current) == parse_size(wanted),
        remedy: "set `memory_max` on the nodes",
    },
    Setting {
        name: "maxmemory-policy",
        value: |session| eviction_policy(session).into(),
        fulfils: str::eq_ignore_ascii_case,
        remedy: "`values.caches` on the nodes selects the keys to evict",
    },
    Setting {
        name: "notify-keyspace-events",
        value: |session| if session.service.context.notifies_expired { "xKE" } else { "" }.into(),
        fulfils: sends_notifications,
        remedy: "nodes send only the event `expired`, and only with `values.notify_expired`",
    },
    Setting {
        name: "save",
        value: |_| String::new(),
        fulfils: str::eq,
        remedy: "nodes keep their data in `data_dir`, and `data_sync` says when they write it",
    },
    Setting {
        name: "timeout",
        value: |_| "0".into(),
        fulfils: str::eq,
        remedy: "nodes don't close idle connections",
    },
];

pub(crate) async fn get(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let mut matching = BTreeMap::new();
    for pattern in &args[2..] {
        let pattern = glob::check_length(pattern)?.to_ascii_lowercase();
        let found = SETTINGS.iter().filter(|it| glob::matches(&pattern, it.name.as_bytes()));
        matching.extend(found.map(|setting| (setting.name, setting.value)));
        yield_if_due().await;
    }
    let pairs = matching
        .into_iter()
        .flat_map(|(name, value)| [Resp::bulk(name), Resp::bulk(value(session))]);
    Ok(Resp::Map(pairs.collect()))
}

pub(crate) fn set(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let (pairs, []) = args[2..].as_chunks() else { return Err(SYNTAX) };
    let mut seen = Vec::new();
    let checked = pairs.iter().try_for_each(|[name, wanted]| {
        let setting = find(name)?;
        if seen.contains(&setting.name) {
            return Err(setting.refusal("duplicate parameter"));
        }
        seen.push(setting.name);
        setting.check(session, wanted)
    });
    checked.map(|()| Resp::OK).inspect_err(|_| session.record_unknown_command("config|set"))
}

fn find(name: &[u8]) -> Result<&'static Setting, Resp> {
    SETTINGS.iter().find(|it| name.eq_ignore_ascii_case(it.name.as_bytes())).ok_or_else(|| {
        let name = quoted(name);
        Resp::error(format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'"))
    })
}

impl Setting {
    fn check(&self, session: &RedisSession, wanted: &[u8]) -> Result<(), Resp> {
        let current = (self.value)(session);
        if str::from_utf8(wanted).is_ok_and(|wanted| (self.fulfils)(&current, wanted)) {
            return Ok(());
        }
        Err(self
            .refusal(&format!("it is '{current}', and clients can't change it; {}", self.remedy)))
    }

    fn refusal(&self, cause: &str) -> Resp {
        let name = self.name;
        Resp::error(format!(
            "ERR CONFIG SET failed (possibly related to argument '{name}') - {cause}"
        ))
    }
}

/// Whether the node sends all notifications that these flags ask for, or none if they ask for none. `K` and `E` select
/// the channels, and the other letters the events.
fn sends_notifications(current: &str, wanted: &str) -> bool {
    let is_valid = wanted.chars().all(|flag| "KEAg$lshzxetdmn".contains(flag));
    match wanted.contains(['K', 'E']) && wanted.contains(|flag| !"KE".contains(flag)) {
        true => wanted.chars().all(|flag| current.contains(flag)),
        false => is_valid && current.is_empty(),
    }
}

/// Parses a number of bytes with one of Redis' units, such as `512mb`.
fn parse_size(text: &str) -> Option<u64> {
    let (digits, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let units = [("", 1), ("b", 1), ("k", 1_000), ("m", 1_000_000), ("g", 1_000_000_000)];
    let mut units = units.into_iter().chain([("kb", 1 << 10), ("mb", 1 << 20), ("gb", 1 << 30)]);
    let (_, factor) = units.find(|(name, _)| unit.eq_ignore_ascii_case(name))?;
    digits.parse::<u64>().ok()?.checked_mul(factor)
}

/// The nearest policy of Redis for the client's database. `volatile-lru` stands for "only some keys": libraries that
/// refuse to work with eviction accept it.
pub(super) fn eviction_policy(session: &RedisSession) -> &'static str {
    let caches = session.service.context.caches.iter().filter(|it| it.database == session.database);
    match caches.map(|cache| cache.prefix.len()).min() {
        None => "noeviction",
        Some(0) => "allkeys-lru",
        Some(_) => "volatile-lru",
    }
}
