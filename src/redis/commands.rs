//! The commands that the door serves. Dispatch, rights, `COMMAND`, `INFO commandstats` and the check before a move all
//! follow from the one table in `table`.
mod describe;
mod table;

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use super::cluster_wide::ClusterWideCommand;
use super::errors::{QUOTED_BYTES_MAX, quoted, wrong_arity};
use super::pubsub::PubSubType;
use super::resp::Resp;
use super::session::RedisSession;
use super::transaction::TransactionCommand;
use super::values::Planner;
use crate::bus::BusSpace;
use crate::ports::PortRights;
use table::COMMANDS;

/// Answers a command at once, of what this node knows.
pub type LocalHandler = fn(&mut RedisSession, &[&[u8]]) -> Result<Resp, Resp>;

/// A row of the table.
#[derive(Debug)]
pub struct RedisCommand {
    /// As `INFO commandstats` writes it: `get`, `client|setname`.
    pub name: &'static str,
    /// The number of its words, with its name; `-n` = at least `n`.
    pub arity: i8,
    /// How it runs.
    pub kind: CommandKind,
    keys: KeyPositions,
}

/// Which words of a command are keys. A negative place counts from the end.
#[derive(Clone, Copy, Debug)]
struct KeyPositions {
    first: i8,
    last: i8,
    step: i8,
}

/// How a command runs.
#[derive(Clone, Copy, Debug)]
pub enum CommandKind {
    /// It reads values.
    Read(Planner),
    /// It may change values.
    Write(Planner),
    /// It sends a message.
    Publish(BusSpace),
    /// It begins subscriptions.
    Subscribe(PubSubType),
    /// It ends them.
    Unsubscribe(PubSubType),
    /// It asks all nodes.
    ClusterWide(ClusterWideCommand),
    /// It begins, guards or ends a transaction.
    Transaction(TransactionCommand),
    /// It runs or keeps a script. The rights of the client hold for each command of that.
    Script,
    /// This node answers it alone.
    Local(LocalHandler),
    /// The same, even before the client has logged in.
    NoAuth(LocalHandler),
    /// Its second word names a subcommand, which has a row of its own.
    Container,
}

/// Why words are no command.
#[derive(Clone, Debug)]
pub enum LookupError {
    /// The table lacks this name.
    Unknown(String),
    /// This command has another number of words.
    WrongArity(&'static RedisCommand),
}

impl LookupError {
    /// The error of Redis for these words.
    pub fn to_reply(&self, args: &[&[u8]]) -> Resp {
        match (self, lookup_top_level(args[0])) {
            (Self::WrongArity(command), _) => wrong_arity(command.name),
            (Self::Unknown(_), Some(_)) => unknown_subcommand(args),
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

fn unknown_subcommand(args: &[&[u8]]) -> Resp {
    let (container, name) = (quoted(args[0]).to_ascii_uppercase(), quoted(args[1]));
    Resp::error(format!("ERR unknown subcommand '{name}'. Try {container} HELP."))
}

/// All commands and subcommands.
pub fn all() -> &'static [RedisCommand] {
    COMMANDS
}

/// Whether the door serves a command that `INFO commandstats` of a Redis names. Before version 7, that has only the
/// first word of a subcommand.
pub fn is_supported(name: &str) -> bool {
    find_by_full_name(name.as_bytes()).is_some()
        || name.get(..8).is_some_and(|container| container.eq_ignore_ascii_case("cluster|"))
}

fn find_by_full_name(name: &[u8]) -> Option<&'static RedisCommand> {
    COMMANDS.iter().find(|command| command.name.as_bytes().eq_ignore_ascii_case(name))
}

/// The command that a request means; it has at least one word.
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

/// The command with this first word.
fn lookup_top_level(arg: &[u8]) -> Option<&'static RedisCommand> {
    static BY_NAME: LazyLock<Vec<(u128, &RedisCommand)>> = LazyLock::new(|| {
        let mut entries: Vec<_> = (COMMANDS.iter().filter(|it| !it.is_subcommand()))
            .filter_map(|command| Some((lookup_key(command.name.as_bytes())?, command)))
            .collect();
        entries.sort_by_key(|(name, _)| *name);
        entries
    });
    let index = BY_NAME.binary_search_by_key(&lookup_key(arg)?, |(name, _)| *name).ok()?;
    Some(BY_NAME[index].1)
}

/// A short word in lower case, and its length, as one number.
fn lookup_key(arg: &[u8]) -> Option<u128> {
    let mut bytes = [0; 16];
    let (length, name_bytes) = bytes.split_first_mut()?;
    name_bytes.get_mut(..arg.len())?.copy_from_slice(arg);
    *length = arg.len() as u8;
    bytes.make_ascii_lowercase();
    Some(u128::from_le_bytes(bytes))
}

impl RedisCommand {
    /// Whether a client with these rights may send it.
    pub fn is_allowed(&self, rights: PortRights) -> bool {
        match self.kind {
            CommandKind::Write(_) | CommandKind::ClusterWide(ClusterWideCommand::Flush { .. }) => {
                rights.manage
            }
            CommandKind::Script if self.name == "script|flush" => rights.manage,
            CommandKind::Publish(_) => rights.publish,
            CommandKind::Read(_)
            | CommandKind::Subscribe(_)
            | CommandKind::ClusterWide(_)
            | CommandKind::Transaction(TransactionCommand::Watch) => rights.read,
            _ => rights.read || self.name != "client|list",
        }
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

/// How often clients have called each command.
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

    /// The calls of each command, in the order of [`all`].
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
        for name in ["lpush", "get\0", "", "client|id", "a-name-of-many-letters"] {
            assert!(
                matches!(lookup(&[name.as_bytes()]), Err(LookupError::Unknown(it)) if it == name)
            );
        }
        let found = lookup(&[b"CONFIG", b"Set"]);
        assert!(matches!(found, Err(LookupError::Unknown(name)) if name == "config|set"));
        assert!(!is_supported("config|set") && is_supported("cluster|info"));
    }
}
