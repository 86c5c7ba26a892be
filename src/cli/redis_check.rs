//! `orbweb redis-check`: reads from a Redis server which commands its clients have used and how it is configured, and
//! reports what Orbweb doesn't support. It changes nothing on that server.
mod configuration;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Args;

use crate::cli::CommandResult;
use crate::cli::redis_connection::{RedisConnection, ServerInfo};
use configuration::{ServerSettings, Severity};
use orbweb_config::ProcessEnv;
use orbweb_redis::is_supported;
use orbweb_runtime::sanitize::single_line;

/// The exit code if unsupported commands or settings are in use.
const EXIT_UNSUPPORTED: u8 = 3;
/// The uses of Redis that its statistics don't show.
const UNSEEN: &str = "\
unseen   commands that haven't run since this Redis started or reset its statistics
         whether each database fits into the memory of one node
         whether keys, values and scripts are within Orbweb's limits";

/// The commands of operators, monitoring and replicas. Applications don't need them.
const ADMIN_COMMANDS: &str = "acl bgrewriteaof bgsave client cluster command config debug failover info lastsave latency \
    lolwut memory module monitor psync replconf replicaof role save sentinel shutdown slaveof slowlog sync";
/// The commands that every client sends when it connects. They don't prove that an application has run.
const HANDSHAKE_COMMANDS: &str = "auth echo hello ping quit select";

/// A group of related commands.
struct CommandFamily {
    name: &'static str,
    /// The command names. A trailing `*` matches any suffix.
    commands: &'static str,
    /// The libraries that are known to use them.
    used_by: &'static str,
}

const FAMILIES: [CommandFamily; 5] = [
    CommandFamily {
        name: "consumer groups",
        commands: "x*",
        used_by: "Symfony Messenger, and the stream brokers of FastStream and Taskiq",
    },
    CommandFamily {
        name: "geo",
        commands: "geo*",
        used_by: "searches by distance, as with Redisson's RGeo",
    },
    CommandFamily {
        name: "HyperLogLog",
        commands: "pf*",
        used_by: "counts of distinct visitors, as in Mastodon and GitLab",
    },
    CommandFamily { name: "bitmaps", commands: "bit* getbit setbit", used_by: "daily check-ins" },
    CommandFamily { name: "others", commands: "*", used_by: "" },
];

#[derive(Args, Debug)]
pub(super) struct RedisCheckFlags {
    /// Your existing Redis: redis://[[USER]:PASSWORD@]HOST[:PORT], rediss://… for TLS, or unix:///PATH. Defaults to
    /// REDIS_URL, which keeps the password out of the process list
    url: Option<String>,
}

pub(super) fn redis_check(
    flags: &RedisCheckFlags,
    env: &ProcessEnv,
    out: &mut dyn Write,
) -> CommandResult {
    let url = flags.url.as_ref().or_else(|| env.environment.get("REDIS_URL"));
    let url = url.context(
        "specify your Redis, as in `orbweb redis-check redis://127.0.0.1:6379`, or set REDIS_URL",
    )?;
    let mut redis = RedisConnection::connect(url)?;
    let calls = redis.query(&["INFO", "commandstats"])?;
    let info = redis.info()?;
    // Hosted servers may refuse this command, and the verdict doesn't depend on it.
    let clients = redis.query(&["CLIENT", "LIST"]).unwrap_or_default();
    let findings = configuration::findings(&info, &ServerSettings::read(&mut redis));
    print_server_info(&info, &clients, out)?;
    for (severity, text) in &findings {
        let label = match severity {
            Severity::Breaks => "BREAKS",
            Severity::Inconclusive => "unseen",
            Severity::NeedsSetting => "SET",
            Severity::Note => "note",
        };
        writeln!(out, "{label:8} {text}")?;
    }
    let unsupported = print_commands(&parse_command_stats(&calls), out)?;
    writeln!(out, "{UNSEEN}\n")?;
    let has = |wanted| findings.iter().any(|(severity, _)| *severity == wanted);
    if unsupported > 0 {
        writeln!(
            out,
            "Orbweb doesn't support {unsupported} of the commands in use. Keep Redis for the applications that use them; the others can migrate."
        )?;
    }
    if has(Severity::Breaks) {
        writeln!(
            out,
            "Applications that rely on a setting marked BREAKS need a change before they migrate."
        )?;
    }
    if unsupported > 0 || has(Severity::Breaks) {
        return Ok(ExitCode::from(EXIT_UNSUPPORTED));
    }
    ensure!(
        !has(Severity::Inconclusive),
        "the commands are supported, but this Redis doesn't show whether its pattern subscribers get keyspace notifications"
    );
    writeln!(out, "Orbweb supports all commands and settings that this check can see.")?;
    if has(Severity::NeedsSetting) {
        writeln!(out, "The nodes need the setting marked SET, or every request fails.")?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints an overview of the server and its clients.
fn print_server_info(info: &ServerInfo, clients: &str, out: &mut dyn Write) -> std::io::Result<()> {
    let (version, memory) = (info.text("redis_version"), info.text("used_memory_human"));
    let hours = info.number("uptime_in_seconds") / 3600;
    writeln!(out, "Redis {version}, running for {hours} h, with {memory} in memory")?;
    let libraries = libraries(clients);
    if !libraries.is_empty() {
        writeln!(out, "clients  {}", Vec::from_iter(libraries).join(", "))?;
    }
    Ok(())
}

/// Returns the library of each client, or its name if it reports no library.
fn libraries(clients: &str) -> BTreeSet<String> {
    let named = clients.lines().filter_map(|client| {
        let field = |name| {
            client.split(' ').find_map(|it| it.strip_prefix(name)).filter(|it| !it.is_empty())
        };
        field("lib-name=").or_else(|| field("name=")).map(single_line)
    });
    // The list is capped, because some applications give each connection its own name.
    named.collect::<BTreeSet<_>>().into_iter().take(20).collect()
}

/// Parses the call count of each command from the lines `cmdstat_NAME:calls=N,…`.
fn parse_command_stats(statistics: &str) -> BTreeMap<&str, u64> {
    let calls = statistics.lines().filter_map(|line| {
        let (name, counts) = line.strip_prefix("cmdstat_")?.split_once(':')?;
        let calls = counts.split(',').find_map(|count| count.strip_prefix("calls="))?;
        Some((name, calls.parse().ok()?))
    });
    calls.filter(|(_, calls)| *calls > 0).collect()
}

/// Prints the commands in use, and returns how many of them are unsupported.
fn print_commands(calls: &BTreeMap<&str, u64>, out: &mut dyn Write) -> anyhow::Result<usize> {
    let (mut supported, mut admin, mut unsupported) = (Vec::new(), Vec::new(), Vec::new());
    for name in calls.keys().copied() {
        let kind = match is_supported(name) {
            // A client that uses key tracking would never be notified that its cache is stale.
            false if is_listed(name, ADMIN_COMMANDS) && name != "client|tracking" => &mut admin,
            false => &mut unsupported,
            true if name == "pubsub|channels" => continue,
            true if is_listed(name, ADMIN_COMMANDS) || is_listed(name, HANDSHAKE_COMMANDS) => {
                continue;
            }
            true => &mut supported,
        };
        kind.push(name);
    }
    ensure!(
        // This check sends `PUBSUB` itself.
        supported.iter().any(|name| !is_listed(name, "pubsub")) || !unsupported.is_empty(),
        "this Redis has recorded no application commands: let your applications run, then check again"
    );
    if !supported.is_empty() {
        writeln!(out, "served   {}", supported.join(" "))?;
    }
    if !admin.is_empty() {
        writeln!(
            out,
            "ignored  {} (used by operators, monitoring and replicas)",
            single_line(&admin.join(" "))
        )?;
    }
    let count = unsupported.len();
    for CommandFamily { name, commands, used_by } in FAMILIES {
        let in_family = unsupported.extract_if(.., |command| is_listed(command, commands));
        let counted: Vec<_> =
            in_family.map(|it| format!("{} ({})", single_line(it), calls[it])).collect();
        if !counted.is_empty() {
            writeln!(out, "MISSING  {name}: {}", counted.join(", "))?;
            if !used_by.is_empty() {
                writeln!(out, "         typical of {used_by}")?;
            }
        }
    }
    Ok(count)
}

/// Whether a list of names contains the command or, for a subcommand, its parent command.
fn is_listed(command: &str, names: &str) -> bool {
    let command = command.split('|').next().unwrap_or(command);
    let matches_name =
        |name: &str| name.strip_suffix('*').map_or(name == command, |it| command.starts_with(it));
    names.split_whitespace().any(matches_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(statistics: &str) -> (usize, String) {
        let mut out = Vec::new();
        let count = print_commands(&parse_command_stats(statistics), &mut out).expect("a verdict");
        (count, String::from_utf8(out).expect("text"))
    }

    #[test]
    fn rejected_calls_and_admin_commands_do_not_count_as_unsupported() {
        let (unsupported, output) = verdict(
            "# Commandstats\r\ncmdstat_get:calls=2,usec=1\r\ncmdstat_lpush:calls=0,rejected_calls=1\r\n\
             cmdstat_slowlog|get:calls=9\r\ncmdstat_pubsub:calls=1\r\n",
        );
        assert_eq!(unsupported, 0, "{output}");
        assert!(output.starts_with("served   get pubsub\nignored  slowlog|get (used"), "{output}");
    }

    #[test]
    fn client_tracking_is_not_an_admin_command() {
        let (unsupported, output) = verdict("cmdstat_client|tracking:calls=2");
        assert_eq!(unsupported, 1);
        assert!(output.starts_with("MISSING  others: client|tracking (2)\n"), "{output}");
    }

    #[test]
    fn a_client_is_named_by_its_library_or_else_its_name() {
        let clients =
            "id=1 name=web lib-name=ioredis\nid=2 name=cron lib-name=\nid=3 name= lib-name=";
        assert_eq!(Vec::from_iter(libraries(clients)), ["cron", "ioredis"]);
    }
}
