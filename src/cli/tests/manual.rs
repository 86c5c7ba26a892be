//! Checks that the generated tables in docs/reference match the code.
//! `ORBWEB_WRITE_MANUAL=1 cargo test manual` regenerates them.
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use clap::{Command, CommandFactory as _};

use crate::cli::Cli;
use crate::cli::help::GROUPS;
use orbweb_api as api;
use orbweb_config::settings::{CHANNEL_SETTINGS, Setting, settings};
use orbweb_config::{ClientLimits, Config, Layers, Namespace, ProcessEnv};
use orbweb_delivery as delivery;
use orbweb_gateway as gateway;
use orbweb_gatewayworker as gatewayworker;
use orbweb_protocol as protocol;
use orbweb_runtime::request_body;
use orbweb_slots as slots;
use orbweb_transport as peers;
use orbweb_workerman as workerman;

/// Compares the text between the markers with this name on a page to `expected`.
fn check_table(page: &str, name: &str, expected: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(page);
    let text = std::fs::read_to_string(&path).expect(page);
    let (begin, end) = (format!("<!-- {name} -->\n"), format!("<!-- end of {name} -->"));
    let from = text.find(&begin).expect("the marker before the table") + begin.len();
    let to = from + text[from..].find(&end).expect("the marker after the table");
    if std::env::var_os("ORBWEB_WRITE_MANUAL").is_some() {
        std::fs::write(&path, format!("{}{expected}{}", &text[..from], &text[to..]))
            .expect("the page can be written");
        return;
    }
    assert_eq!(
        &text[from..to],
        expected,
        "{page}, {name}: run `ORBWEB_WRITE_MANUAL=1 cargo test manual`"
    );
}

fn escape_cell(text: &str) -> String {
    text.replace('|', "\\|")
}

#[test]
fn the_tables_in_the_manual_match_the_code() {
    check_table("docs/reference/configuration.md", "configuration", &settings_table());
    check_table("docs/reference/configuration.md", "channel options", &channel_options_table());
    check_table("docs/reference/configuration.md", "limits", &limits_table());
    check_table("docs/reference/configuration.md", "reloadable settings", &reloadable_table());
    check_table("docs/reference/findings.md", "rules", &api::problems::manual());
    check_table("docs/reference/commands.md", "commands", &commands_tables());
}

#[test]
fn every_configuration_that_the_manual_shows_is_accepted() {
    let mut checked = 0;
    for page in pages() {
        let text = std::fs::read_to_string(&page).expect("a page");
        for example in text.split("```toml\n").skip(1) {
            let (example, _) = example.split_once("```").expect("the end of the example");
            let file = tempfile::NamedTempFile::new().expect("a file");
            std::fs::write(file.path(), example).expect("written");
            let layers = Layers { file: Some(file.path().to_owned()), flags: Vec::new() };
            Config::load(&layers, &ProcessEnv::default())
                .unwrap_or_else(|error| panic!("{}: {error}\n{example}", page.display()));
            checked += 1;
        }
    }
    assert!(checked > 0, "the manual shows configurations");
}

/// Returns README.md and the users' pages in docs/.
fn pages() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let folders = ["tutorials", "recipes", "reference", "explanations"];
    let docs = folders.into_iter().flat_map(|it| root.join("docs").join(it).read_dir().expect(it));
    let files = docs.map(|entry| entry.expect("an entry of docs/").path());
    let pages = files.filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    pages.chain([root.join("README.md")]).collect()
}

/// A section for each command, in the groups of `orbweb --help`.
fn commands_tables() -> String {
    let mut orbweb = Cli::command().disable_help_subcommand(true);
    orbweb.build();
    let mut text = String::new();
    for (heading, names) in GROUPS {
        writeln!(text, "\n## {heading}").expect("a string");
        for name in names {
            let command = orbweb.find_subcommand(name).expect("a subcommand");
            text += &command_section(&format!("orbweb {name}"), command);
        }
    }
    text + "\n"
}

fn command_section(line: &str, command: &Command) -> String {
    let about = command.get_about().expect("a description");
    let mut text = format!("\n### `{line}`\n\n{about}.\n");
    for inner in command.get_subcommands().filter(|inner| inner.get_name() != "help") {
        text += &command_section(&format!("{line} {}", inner.get_name()), inner);
    }
    text
}

fn settings_table() -> String {
    let defaults = Config::default();
    let mut table =
        String::from("| key | allowed values | default | meaning |\n| --- | --- | --- | --- |\n");
    for setting in settings() {
        // This default is derived from the host name, so it isn't shown.
        let default = setting.get(&defaults).filter(|_| setting.key != "name");
        let default = default.map(|value| format!("`{value}`")).unwrap_or_default();
        let (allowed, doc) = (escape_cell(setting.allowed), escape_cell(setting.doc));
        writeln!(table, "| `{}` | {allowed} | {default} | {doc} |", setting.key).expect("a string");
    }
    table
}

fn channel_options_table() -> String {
    let (plain, inbox) = (Namespace::default(), Config::default().channels.inbox);
    let mut table = String::from(
        "| key | allowed values | default | in `[inbox]` | meaning |\n| --- | --- | --- | --- | --- |\n",
    );
    for setting in CHANNEL_SETTINGS.iter() {
        let default_in = |namespace| {
            setting.get(namespace).map(|value| format!("`{value}`")).unwrap_or_default()
        };
        writeln!(
            table,
            "| `{}` | {} | {} | {} | {} |",
            setting.key,
            escape_cell(setting.allowed),
            default_in(&plain),
            default_in(&inbox),
            escape_cell(setting.doc)
        )
        .expect("a string");
    }
    table
}

/// Lists the reloadable settings, one row per table. A table whose settings are all reloadable is listed by its name.
fn reloadable_table() -> String {
    let table_of = |setting: &Setting<Config>| setting.key.split_once('.').map(|(table, _)| table);
    let mut text = String::from(
        "| applies at once |\n| --- |\n| `[channels]`, `[inbox]`, `[namespaces.…]` |\n",
    );
    let all: Vec<_> = settings().collect();
    for settings in all.chunk_by(|one, other| table_of(one) == table_of(other)) {
        let reloadable = settings.iter().filter(|setting| setting.is_reloadable());
        let keys: Vec<_> = reloadable.map(|setting| format!("`{}`", setting.key)).collect();
        let cell = match table_of(settings[0]) {
            _ if keys.is_empty() => continue,
            Some(table) if keys.len() == settings.len() => format!("`[{table}]`"),
            _ => keys.join(", "),
        };
        writeln!(text, "| {cell} |").expect("a string");
    }
    text
}

fn limits_table() -> String {
    let kib = |bytes: usize| format!("{} KiB", bytes / 1024);
    let mib = |bytes: usize| format!("{} MiB", bytes / 1024 / 1024);
    let seconds = |ms: u64| format!("{:.1} s", ms as f64 / 1000.0);
    // Configurable limits are shown with their defaults.
    let configurable = |limit: String, key: &str| format!("{limit} (`{key}`)");
    let limits = ClientLimits::DEFAULT;
    let rows: [(&str, String, &str); 44] = [
        ("client command", configurable(kib(limits.message_bytes()), "message_max"), "error 106"),
        ("client message", mib(gateway::ws::MESSAGE_BYTES_MAX), "close code 3100"),
        (
            "publication through the server API",
            configurable(kib(limits.message_bytes()), "message_max"),
            "error 106",
        ),
        (
            "nesting depth of a payload, consecutive digits in a number",
            format!("{}, {}", protocol::payload::NESTING_MAX, protocol::payload::DIGITS_MAX),
            "error 107",
        ),
        ("channel name", format!("{} bytes", protocol::channel::CHANNEL_BYTES_MAX), "error 107"),
        (
            "user id in a token",
            configurable(format!("{} bytes", limits.user_bytes_max), "client.user_bytes_max"),
            "close code 3500",
        ),
        (
            "channels per connection",
            configurable(limits.channels_max.to_string(), "client.channels_max"),
            "error 106",
        ),
        (
            "pending requests per connection",
            configurable(limits.requests_max.to_string(), "client.requests_max"),
            "later ones wait",
        ),
        (
            "commands per connection per second",
            configurable(
                format!("{}, {} in a burst", limits.commands_per_second, limits.commands_burst()),
                "client.commands_per_second",
            ),
            "later ones wait",
        ),
        (
            "token verifications per connection per second",
            format!(
                "{}, {} in a burst",
                gateway::token::TOKENS_PER_SECOND,
                limits.jwt_verifications_burst()
            ),
            "error 111",
        ),
        (
            "time that a client stays connected after its token expires, while `token.jwks_url` is unreachable",
            format!("{} h", gateway::token::OUTAGE_SECONDS / 3600),
            "close code 3005",
        ),
        (
            "backlog of a slow consumer, replies queued for it",
            format!(
                "{}, {}",
                configurable(mib(gateway::backlog::BACKLOG_BYTES_MAX), "client.unread_max"),
                mib(gateway::backlog::REPLY_BYTES_MAX)
            ),
            "close code 3008",
        ),
        (
            "publications in one history reply",
            format!(
                "{} or {}",
                configurable(gateway::HISTORY_MAX.to_string(), "client.history_max"),
                kib(gateway::HISTORY_BYTES_MAX)
            ),
            "paginate with `since`",
        ),
        (
            "publications that a reconnecting client can recover",
            configurable(limits.recovery_max.to_string(), "client.recovery_max"),
            "`recovered: false`",
        ),
        (
            "clients that presence lists in a channel",
            format!(
                "{} or {}",
                orbweb_users::subscribers::PRESENCE_CLIENTS_MAX,
                mib(orbweb_users::subscribers::PRESENCE_BYTES_MAX)
            ),
            "the rest isn't listed",
        ),
        (
            "server-side subscriptions per user, created through the API",
            protocol::user::USER_SUBSCRIPTIONS_MAX.to_string(),
            "error 106",
        ),
        ("attributes per user", protocol::user::ATTRIBUTES_MAX.to_string(), "error 106"),
        (
            "key, value of an attribute",
            format!(
                "{} bytes, {}",
                protocol::user::ATTRIBUTE_KEY_BYTES_MAX,
                kib(protocol::user::ATTRIBUTE_VALUE_BYTES_MAX)
            ),
            "error 106",
        ),
        (
            "pending requests of a node's clients",
            format!(
                "{} or {}",
                delivery::operations::OPERATIONS_MAX,
                mib(delivery::operations::OPERATION_BYTES_MAX)
            ),
            "error 111",
        ),
        ("the same, per slot", delivery::operations::SLOT_OPERATIONS_MAX.to_string(), "error 111"),
        (
            "pending subscriptions and queries of a node's clients",
            format!(
                "{} or {}",
                delivery::router::QUERIES_MAX,
                mib(delivery::router::QUERY_BYTES_MAX)
            ),
            "error 111",
        ),
        (
            "time until the outcome of a pending request counts as unknown",
            seconds(delivery::operations::OPERATION_TIMEOUT_MS),
            "error 100",
        ),
        (
            "the same for values, during a long script or a large write",
            seconds(orbweb_protocol::time::BUSY_TIMEOUT_MS),
            "error 100",
        ),
        (
            "uncommitted changes per slot",
            format!(
                "{} or {}",
                orbweb_replication::UNCOMMITTED_MAX,
                mib(orbweb_replication::UNCOMMITTED_BYTES_MAX)
            ),
            "error 111",
        ),
        (
            "idempotency keys per slot within 5 minutes",
            orbweb_streams::idempotency::IDEMPOTENCY_KEYS_MAX.to_string(),
            "error 111",
        ),
        (
            "requests parked at an owner during a claim",
            format!("{} or {}", slots::parked::PARKED_MAX, mib(slots::parked::PARKED_BYTES_MAX)),
            "error 100",
        ),
        ("time that they stay parked", seconds(slots::parked::PARKED_TIMEOUT_MS), "error 100"),
        (
            "URL and headers of an HTTP request, such as cookies",
            kib(gateway::HEAD_BYTES_MAX),
            "status 431",
        ),
        ("body of a server API call", mib(api::BODY_BYTES_MAX), "status 413"),
        (
            "time to receive the body of an HTTP request",
            format!(
                "{} s, and 1 s more for each {} received",
                request_body::BASE_TIMEOUT.as_secs(),
                kib(request_body::BYTES_PER_SECOND_MIN)
            ),
            "status 408",
        ),
        ("channels of a broadcast", api::BROADCAST_CHANNELS_MAX.to_string(), "error 106"),
        ("commands in a batch", api::BATCH_COMMANDS_MAX.to_string(), "error 106"),
        ("ids in `users` of a call", api::USERS_MAX.to_string(), "error 106"),
        (
            "publications in one history reply of the server API",
            format!("{} or {}", api::HISTORY_MAX, mib(orbweb_streams::stream::READ_BYTES_MAX)),
            "paginate with `since`",
        ),
        (
            "detached publications from a network partition that wait to be merged into a stream",
            format!(
                "{} times its size, or {}",
                slots::slot_data::BRANCHES_MAX,
                slots::slot_data::DETACHED_LIMIT_MIN
            ),
            "the oldest are dropped, as they would from the stream",
        ),
        ("frame between nodes", mib(peers::FRAME_BYTES_MAX), "the link is closed"),
        (
            "connections from GatewayWorker's PHP processes",
            gatewayworker::event_loop::PHP_CONNECTIONS_MAX.to_string(),
            "the connection is closed",
        ),
        (
            "unauthenticated connections per GatewayWorker port",
            format!(
                "{}, each for {} s",
                gatewayworker::UNAUTHENTICATED_MAX,
                gatewayworker::AUTH_TIMEOUT.as_secs()
            ),
            "the address with most of them loses its oldest",
        ),
        (
            "name of a value or a queue",
            kib(protocol::value::VALUE_KEY_BYTES_MAX),
            "the command is refused",
        ),
        (
            "frame of Channel or GlobalData",
            mib(workerman::FRAME_BYTES_MAX),
            "the connection is closed",
        ),
        (
            "nesting depth of a value in such a frame",
            workerman::NESTING_MAX.to_string(),
            "the command is refused",
        ),
        (
            "time for a GlobalData reply",
            format!("{} s", workerman::REPLY_TIMEOUT.as_secs()),
            "the connection is closed",
        ),
        (
            "queues that a Channel connection watches",
            workerman::WATCHED_MAX.to_string(),
            "further ones are ignored, and logged",
        ),
        (
            "time that a node tries to enqueue a Channel job",
            format!("{} s", workerman::ENQUEUE_TIMEOUT.as_secs()),
            "the job is dropped, and logged",
        ),
    ];
    let mut table = String::from("| limit | maximum | when exceeded |\n| --- | --- | --- |\n");
    for (limit_name, limit, when_exceeded) in rows {
        writeln!(table, "| {limit_name} | {limit} | {when_exceeded} |").expect("a string");
    }
    table
}
