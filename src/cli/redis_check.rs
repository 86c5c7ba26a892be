//! `orbweb redis-check`: asks a Redis which commands its clients have used, and says which of them nodes don't serve.
//! It changes nothing there.
mod present;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Args;

use crate::cli::Exit;
use crate::config::Surroundings;
use crate::plain::in_line;
use crate::redis::is_served;
use present::PresentRedis;

/// The exit code if commands are in use that nodes don't serve.
const EXIT_LACKING: u8 = 3;
/// The databases that nodes have.
const DATABASES: u32 = 16;

/// Commands of operators, monitors and replicas. Applications do without them.
const OF_TOOLS: &str = "acl bgrewriteaof bgsave client cluster command config debug failover info lastsave latency \
    lolwut memory module monitor psync replconf replicaof role save sentinel shutdown slaveof slowlog sync";
/// Commands with which every client begins. They don't show that an application has run.
const OF_GREETINGS: &str = "auth echo hello ping quit select";

/// Commands that belong together.
struct CommandFamily {
    name: &'static str,
    /// Their names; one that ends with `*` is the beginning of names.
    commands: &'static str,
    /// The libraries that are known to use them.
    users: &'static str,
}

const FAMILIES: [CommandFamily; 6] = [
    CommandFamily {
        name: "lists",
        commands: "bl* br* lindex linsert llen lm* lpo* lpush* lrange lrem lset ltrim rpop* rpush*",
        users: "queues of jobs: Laravel's queues and Horizon, BullMQ, Sidekiq, Celery, RQ, workerman/redis-queue",
    },
    CommandFamily {
        name: "sorted sets",
        commands: "z* bz*",
        users: "delayed jobs, tags of Laravel's cache, the default layer of Django Channels, rankings",
    },
    CommandFamily {
        name: "streams",
        commands: "x*",
        users: "Socket.IO's adapter for streams, Symfony Messenger, BullMQ",
    },
    CommandFamily {
        name: "hashes",
        commands: "h*",
        users: "Spring Session, Laravel's Redis::throttle, the state of jobs in queues, webman's push server",
    },
    CommandFamily {
        name: "sets",
        commands: "sadd scard sdiff* sinter* sismember smembers smismember smove spop srandmember srem sscan sunion*",
        users: "lists of who is online, tags of caches, the workers of queues",
    },
    CommandFamily { name: "others", commands: "*", users: "" },
];

#[derive(Args, Debug)]
pub(super) struct RedisCheckFlags {
    /// Your present Redis: redis://[[USER]:PASSWORD@]HOST[:PORT], rediss://… for TLS, or unix:///PATH. Without it,
    /// REDIS_URL counts, which keeps a password out of the list of processes
    url: Option<String>,
}

pub(super) fn redis_check(
    flags: &RedisCheckFlags,
    around: &Surroundings,
    out: &mut dyn Write,
) -> Exit {
    let url = flags.url.as_ref().or_else(|| around.environment.get("REDIS_URL"));
    let url = url.context(
        "name your Redis, as in `orbweb redis-check redis://127.0.0.1:6379`, or set REDIS_URL",
    )?;
    let mut redis = PresentRedis::connect(url)?;
    let calls = redis.ask(&["INFO", "commandstats"])?;
    let about = redis.ask(&["INFO"])?;
    // Hosted servers may refuse it, and the verdict doesn't need it.
    let clients = redis.ask(&["CLIENT", "LIST"]).unwrap_or_default();
    describe(&about, &clients, out)?;
    judge(&calls_of(&calls), out)
}

/// Says what is there, and what else matters for a move.
fn describe(about: &str, clients: &str, out: &mut dyn Write) -> std::io::Result<()> {
    let about: BTreeMap<&str, &str> =
        about.lines().filter_map(|line| line.split_once(':')).collect();
    let text = |name: &str| in_line(about.get(name).unwrap_or(&"?"));
    let number = |name: &str| about.get(name).and_then(|it| it.parse::<u64>().ok()).unwrap_or(0);
    let (version, hours) = (text("redis_version"), number("uptime_in_seconds") / 3600);
    writeln!(
        out,
        "Redis {version}, running for {hours} h, with {} in memory",
        text("used_memory_human")
    )?;
    let libraries = libraries(clients);
    if !libraries.is_empty() {
        writeln!(out, "clients  {}", Vec::from_iter(libraries).join(", "))?;
    }
    if let evicted @ 1.. = number("evicted_keys") {
        writeln!(
            out,
            "note     it has dropped {evicted} keys to make room; a full node refuses new values instead"
        )?;
    }
    let databases = about.keys().filter_map(|name| name.strip_prefix("db")?.parse::<u32>().ok());
    if let Some(last @ DATABASES..) = databases.max() {
        writeln!(
            out,
            "note     database {last} has keys; nodes have the databases 0 to {}",
            DATABASES - 1
        )?;
    }
    if about.get("role") == Some(&"slave") {
        writeln!(
            out,
            "note     this is a replica, which doesn't see all commands: check its primary, too"
        )?;
    }
    if number("cluster_enabled") == 1 {
        writeln!(
            out,
            "note     this is one node of a Redis Cluster: check each, and use clients for a single Redis"
        )?;
    }
    Ok(())
}

/// The libraries of the clients, or their names if they tell no library.
fn libraries(clients: &str) -> BTreeSet<String> {
    let named = clients.lines().filter_map(|client| {
        let field = |name| {
            client.split(' ').find_map(|it| it.strip_prefix(name)).filter(|it| !it.is_empty())
        };
        field("lib-name=").or_else(|| field("name=")).map(in_line)
    });
    // Some applications give each connection a name of its own.
    named.collect::<BTreeSet<_>>().into_iter().take(20).collect()
}

/// How often each command was called, from the lines `cmdstat_NAME:calls=N,…`.
fn calls_of(statistics: &str) -> BTreeMap<&str, u64> {
    let calls = statistics.lines().filter_map(|line| {
        let (name, counts) = line.strip_prefix("cmdstat_")?.split_once(':')?;
        let calls = counts.split(',').find_map(|count| count.strip_prefix("calls="))?;
        Some((name, calls.parse().ok()?))
    });
    calls.filter(|(_, calls)| *calls > 0).collect()
}

fn judge(calls: &BTreeMap<&str, u64>, out: &mut dyn Write) -> Exit {
    let (mut served, mut of_tools, mut lacking) = (Vec::new(), Vec::new(), Vec::new());
    for name in calls.keys().copied() {
        let kind = match is_served(name) {
            // A client that tracks keys would never hear that its copies are out of date.
            false if is_among(name, OF_TOOLS) && name != "client|tracking" => &mut of_tools,
            false => &mut lacking,
            true if is_among(name, OF_TOOLS) || is_among(name, OF_GREETINGS) => continue,
            true => &mut served,
        };
        kind.push(name);
    }
    ensure!(
        !served.is_empty() || !lacking.is_empty(),
        "this Redis has counted no command of an application: let your applications run, then check again"
    );
    if !served.is_empty() {
        writeln!(out, "served   {}", served.join(" "))?;
    }
    if !of_tools.is_empty() {
        writeln!(
            out,
            "ignored  {} (of operators, monitors and replicas)",
            in_line(&of_tools.join(" "))
        )?;
    }
    let count = lacking.len();
    for CommandFamily { name, commands, users } in FAMILIES {
        let of_family = lacking.extract_if(.., |command| is_among(command, commands));
        let counted: Vec<_> =
            of_family.map(|it| format!("{} ({})", in_line(it), calls[it])).collect();
        if !counted.is_empty() {
            writeln!(out, "LACKING  {name}: {}", counted.join(", "))?;
            if !users.is_empty() {
                writeln!(out, "         typical of {users}")?;
            }
        }
    }
    if count > 0 {
        writeln!(
            out,
            "\nOrbweb lacks {count} of the commands in use. Keep Redis for their users; the others can move."
        )?;
        return Ok(ExitCode::from(EXIT_LACKING));
    }
    writeln!(
        out,
        "\nOrbweb serves all commands that applications have used since this Redis began to count."
    )?;
    Ok(ExitCode::SUCCESS)
}

/// Whether a list of names has a command, or the command whose subcommand it is.
fn is_among(command: &str, names: &str) -> bool {
    let command = command.split('|').next().unwrap_or(command);
    let fits =
        |name: &str| name.strip_suffix('*').map_or(name == command, |it| command.starts_with(it));
    names.split_whitespace().any(fits)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(statistics: &str) -> (ExitCode, String) {
        let mut out = Vec::new();
        let code = judge(&calls_of(statistics), &mut out).expect("a verdict");
        (code, String::from_utf8(out).expect("text"))
    }

    #[test]
    fn commands_that_were_only_refused_or_that_tools_call_lack_nobody() {
        let (code, said) = verdict(
            "# Commandstats\r\ncmdstat_get:calls=2,usec=1\r\ncmdstat_lpush:calls=0,rejected_calls=1\r\n\
             cmdstat_slowlog|get:calls=9\r\ncmdstat_pubsub:calls=1\r\n",
        );
        assert_eq!(code, ExitCode::SUCCESS, "{said}");
        assert!(said.starts_with("served   get pubsub\nignored  slowlog|get (of"), "{said}");
    }

    #[test]
    fn a_client_that_tracks_keys_is_no_tool() {
        let (code, said) = verdict("cmdstat_client|tracking:calls=2");
        assert_eq!(code, ExitCode::from(EXIT_LACKING));
        assert!(said.starts_with("LACKING  others: client|tracking (2)\n\n"), "{said}");
    }

    #[test]
    fn the_state_of_the_server_gives_notes() {
        let about = "redis_version:8.0.1\r\nevicted_keys:7\r\ndb3:keys=1\r\ndb20:keys=1\r\nrole:slave\r\ncluster_enabled:1";
        let clients =
            "id=1 name=web lib-name=ioredis\nid=2 name=cron lib-name=\nid=3 name= lib-name=";
        let mut out = Vec::new();
        describe(about, clients, &mut out).expect("written");
        let said = String::from_utf8(out).expect("text");
        for words in
            ["8.0.1", "clients  cron, ioredis\n", "7 keys", "database 20", "replica", "Cluster"]
        {
            assert!(said.contains(words), "{said} lacks {words}");
        }
    }
}
