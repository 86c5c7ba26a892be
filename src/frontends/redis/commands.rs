//! The supported commands. Dispatch, access control, `COMMAND`, `INFO commandstats` and the check before a migration
//! from Redis all use the one table in `table.rs`.
mod rights;
mod table;

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;

use super::cluster_wide::ClusterWideCommand;
use super::errors::{QUOTED_BYTES_MAX, SYNTAX, quoted, wrong_arity};
use super::pubsub::PubSubType;
use super::resp::Resp;
use super::session::RedisSession;
use super::session::transaction::TransactionCommand;
use super::values::Planner;
use orbweb_client::bus::BusSpace;
use table::COMMANDS;

/// Replies to a command immediately, from this node's local state.
pub type LocalHandler = fn(&mut RedisSession, &[&[u8]]) -> Result<Resp, Resp>;

/// Like [`LocalHandler`], but may wait for the cluster.
pub type AsyncHandler =
    for<'a> fn(&'a mut RedisSession, &'a [&'a [u8]]) -> BoxFuture<'a, Result<Resp, Resp>>;

/// An entry of the command table.
#[derive(Debug)]
pub struct RedisCommand {
    /// The name as in `INFO commandstats`: `get`, `client|setname`.
    pub name: &'static str,
    /// The number of arguments, including the command name. `-n` means at least `n`.
    pub arity: i8,
    /// How the command is executed.
    pub kind: CommandKind,
    keys: KeyPositions,
}

/// Which arguments of a command are keys. A negative position counts from the end.
#[derive(Clone, Copy, Debug)]
struct KeyPositions {
    first: i8,
    last: i8,
    step: i8,
}

/// How a command is executed.
#[derive(Clone, Copy, Debug)]
pub enum CommandKind {
    /// Reads values.
    Read(Planner),
    /// May write values.
    Write(Planner),
    /// Publishes a message.
    Publish(BusSpace),
    /// Adds subscriptions.
    Subscribe(PubSubType),
    /// Removes subscriptions.
    Unsubscribe(PubSubType),
    /// Queries all nodes.
    ClusterWide(ClusterWideCommand),
    /// Controls a transaction.
    Transaction(TransactionCommand),
    /// Runs or manages scripts. The client's rights apply to each command that a script calls.
    Script,
    /// Is handled by this node alone.
    Local(LocalHandler),
    /// Like `Local`, but may wait for the cluster.
    LocalAsync(AsyncHandler),
    /// Like `Local`, but also allowed before authentication.
    NoAuth(LocalHandler),
    /// A container command: the second argument names a subcommand, which has its own table entry.
    Container,
}

/// Why a request doesn't match a command.
#[derive(Clone, Debug)]
pub enum LookupError {
    /// The table has no command with this name.
    Unknown(String),
    /// The command takes a different number of arguments.
    WrongArity(&'static RedisCommand),
}

impl LookupError {
    /// Returns Redis' error reply for this request.
    pub fn to_reply(&self, args: &[&[u8]]) -> Resp {
        match (self, lookup_top_level(args[0])) {
            (Self::WrongArity(command), _) => wrong_arity(command.name),
            (Self::Unknown(_), Some(_)) => unknown_subcommand(args),
            (Self::Unknown(name), None) if let Some(feature) = missing_feature(name) => {
                Resp::error(format!(
                    "ERR unknown command '{}': Orbweb has no {feature}",
                    quoted(args[0])
                ))
            }
            (Self::Unknown(_), None) => {
                let mut quoted_args = String::new();
                for arg in &args[1..] {
                    let Some(remaining @ 1..) = QUOTED_BYTES_MAX.checked_sub(quoted_args.len())
                    else {
                        break;
                    };
                    quoted_args += &format!("'{}' ", quoted(&arg[..arg.len().min(remaining)]));
                }
                let name = quoted(args[0]);
                Resp::error(format!(
                    "ERR unknown command '{name}', with args beginning with: {quoted_args}"
                ))
            }
        }
    }
}

/// The feature of Redis that an unknown command belongs to, if that is left out as a whole.
fn missing_feature(name: &str) -> Option<&'static str> {
    match name {
        "xgroup" | "xreadgroup" | "xack" | "xackdel" | "xpending" | "xclaim" | "xautoclaim" => {
            Some("consumer groups")
        }
        "pfadd" | "pfcount" | "pfmerge" => Some("HyperLogLog"),
        _ => name.starts_with("geo").then_some("geospatial indexes"),
    }
}

fn unknown_subcommand(args: &[&[u8]]) -> Resp {
    let (container, name) = (quoted(args[0]).to_ascii_uppercase(), quoted(args[1]));
    Resp::error(format!("ERR unknown subcommand '{name}'. Try {container} HELP."))
}

/// All commands and subcommands.
pub fn all() -> &'static [RedisCommand] {
    COMMANDS
}

/// Whether a command, named as in Redis' `INFO commandstats`, is supported. Before version 7, Redis lists only the
/// container of a subcommand.
pub fn is_supported(name: &str) -> bool {
    find_by_full_name(name.as_bytes()).is_some()
}

fn find_by_full_name(name: &[u8]) -> Option<&'static RedisCommand> {
    COMMANDS.iter().find(|command| command.name.as_bytes().eq_ignore_ascii_case(name))
}

/// Looks up the command of a request and checks its arity. The request must have at least one argument.
pub fn lookup(args: &[&[u8]]) -> Result<&'static RedisCommand, LookupError> {
    let unknown = |name: String| LookupError::Unknown(name.to_ascii_lowercase());
    let mut command = lookup_top_level(args[0]).ok_or_else(|| unknown(quoted(args[0])))?;
    if let Some(arg) = args.get(1).filter(|_| command.has_subcommands()) {
        let found = command
            .subcommands()
            .find(|it| it.name.as_bytes()[command.name.len() + 1..].eq_ignore_ascii_case(arg));
        command = found.ok_or_else(|| unknown(format!("{}|{}", command.name, quoted(arg))))?;
    }
    let min_args = usize::from(command.arity.unsigned_abs());
    match args.len() == min_args || (command.arity < 0 && args.len() > min_args) {
        true => Ok(command),
        false => Err(LookupError::WrongArity(command)),
    }
}

/// Looks up a command by the first argument of a request.
fn lookup_top_level(arg: &[u8]) -> Option<&'static RedisCommand> {
    static BY_NAME: LazyLock<Vec<((u128, usize), &RedisCommand)>> = LazyLock::new(|| {
        let mut entries: Vec<_> = (COMMANDS.iter().filter(|it| !it.is_subcommand()))
            .filter_map(|command| Some((lookup_key(command.name.as_bytes())?, command)))
            .collect();
        entries.sort_by_key(|(name, _)| *name);
        entries
    });
    let index = BY_NAME.binary_search_by_key(&lookup_key(arg)?, |(name, _)| *name).ok()?;
    Some(BY_NAME[index].1)
}

/// Packs a short, lower-cased name into one integer, and returns it with the length.
fn lookup_key(arg: &[u8]) -> Option<(u128, usize)> {
    let mut bytes = [0; 16];
    bytes.get_mut(..arg.len())?.copy_from_slice(arg);
    bytes.make_ascii_lowercase();
    Some((u128::from_le_bytes(bytes), arg.len()))
}

impl RedisCommand {
    /// The number of keys in a request with this many arguments.
    pub(super) fn key_count(&self, args: usize) -> usize {
        match self.keys {
            KeyPositions { last: ..0, .. } => (args - 1).div_ceil(self.args_per_key()),
            KeyPositions { last, .. } => last.unsigned_abs().into(),
        }
    }

    /// Whether all arguments are keys, or keys with their values.
    pub(super) fn has_only_keys(&self) -> bool {
        self.keys.last == -1
    }

    /// Whether it is a key-value command, or runs a script.
    pub(super) fn is_pipelined(&self) -> bool {
        match self.kind {
            CommandKind::Read(_) | CommandKind::Write(_) => true,
            CommandKind::Script => self.name.starts_with("eval"),
            _ => false,
        }
    }

    /// Whether it may change a key when it runs.
    pub(super) fn may_write(&self) -> bool {
        match self.kind {
            CommandKind::Write(_) | CommandKind::Transaction(TransactionCommand::Exec) => true,
            CommandKind::Script => matches!(self.name, "eval" | "evalsha"),
            _ => false,
        }
    }

    /// The planner of a key-value command.
    pub(super) fn planner(&self) -> Result<Planner, Resp> {
        match self.kind {
            CommandKind::Read(planner) | CommandKind::Write(planner) => Ok(planner),
            _ => Err(SYNTAX),
        }
    }

    /// The distance between two keys among the arguments.
    pub(super) fn args_per_key(&self) -> usize {
        self.keys.step.unsigned_abs().into()
    }

    fn is_subcommand(&self) -> bool {
        self.name.contains('|')
    }

    fn has_subcommands(&self) -> bool {
        matches!(self.kind, CommandKind::Container) || self.name == "command"
    }

    fn subcommands(&self) -> impl Iterator<Item = &'static Self> + use<> {
        let container = self.name;
        let is_in_container =
            move |name: &str| name.split_once('|').is_some_and(|it| it.0 == container);
        COMMANDS.iter().filter(move |command| is_in_container(command.name))
    }
}

/// The number of calls of each command.
#[derive(Debug)]
pub(super) struct CommandCounts(Box<[AtomicU64]>);

impl Default for CommandCounts {
    fn default() -> Self {
        Self(COMMANDS.iter().map(|_| AtomicU64::new(0)).collect())
    }
}

impl CommandCounts {
    pub(super) fn increment(&self, command: &RedisCommand) {
        if let Some(index) = COMMANDS.element_offset(command) {
            self.0[index].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The call count of each command, in the order of [`all`].
    pub(super) fn calls(&self) -> impl Iterator<Item = u64> {
        self.0.iter().map(|calls| calls.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_found_case_insensitively() {
        for command in all().iter().filter(|it| !matches!(it.kind, CommandKind::Container)) {
            let name = command.name.to_ascii_uppercase();
            let mut args: Vec<_> = name.split('|').map(str::as_bytes).collect();
            assert!(args.len() <= command.arity.unsigned_abs().into(), "{name}");
            args.resize(command.arity.unsigned_abs().into(), b"x");
            assert!(lookup(&args).is_ok_and(|found| std::ptr::eq(found, command)), "{name}");
            assert!(is_supported(&name));
        }
    }

    #[test]
    fn other_names_are_unknown() {
        for name in ["xack", "get\0", "", "client|id", "a-name-of-many-letters"] {
            assert!(
                matches!(lookup(&[name.as_bytes()]), Err(LookupError::Unknown(it)) if it == name)
            );
        }
        let found = lookup(&[b"CONFIG", b"Rewrite"]);
        assert!(matches!(found, Err(LookupError::Unknown(name)) if name == "config|rewrite"));
        assert!(!is_supported("config|rewrite") && is_supported("cluster|info"));
    }
}
