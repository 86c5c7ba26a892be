//! The commands that the door serves. Dispatch, rights, `COMMAND`, `INFO commandstats` and the check before a move all
//! follow from the one table in `table`.
mod describe;
mod table;

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use super::errors::{QUOTED_BYTES_MAX, quoted, wrong_arity};
use super::pubsub::TopicFamily;
use super::resp::Resp;
use super::session::RedisSession;
use super::surveys::RedisSurvey;
use super::transaction::TransactionVerb;
use super::values::Planner;
use crate::bus::BusSpace;
use crate::ports::PortRights;
use table::COMMANDS;

/// Answers a command at once, of what this node knows.
pub type LocalAnswer = fn(&mut RedisSession, &[&[u8]]) -> Result<Resp, Resp>;

/// A row of the table.
#[derive(Debug)]
pub struct RedisCommand {
    /// As `INFO commandstats` writes it: `get`, `client|setname`.
    pub name: &'static str,
    /// The number of its words, with its name; `-n` = at least `n`.
    pub arity: i8,
    /// How it runs.
    pub kind: CommandKind,
    keys: KeyPlaces,
}

/// Which words of a command are keys. A negative place counts from the end.
#[derive(Clone, Copy, Debug)]
struct KeyPlaces {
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
    Subscribe(TopicFamily),
    /// It ends them.
    Unsubscribe(TopicFamily),
    /// It asks all nodes.
    Survey(RedisSurvey),
    /// It begins, guards or ends a transaction.
    Transaction(TransactionVerb),
    /// It runs or keeps a script. The rights of the client hold for each command of that.
    Script,
    /// This node answers it alone.
    Local(LocalAnswer),
    /// The same, even before the client has logged in.
    Greeting(LocalAnswer),
    /// Its second word names a subcommand, which has a row of its own.
    Family,
}

/// Why words are no command.
#[derive(Clone, Debug)]
pub enum NoCommand {
    /// The table lacks this name.
    Unknown(String),
    /// This command has another number of words.
    Arity(&'static RedisCommand),
}

impl NoCommand {
    /// The error of Redis for these words.
    pub fn reply(&self, words: &[&[u8]]) -> Resp {
        match (self, named(words[0])) {
            (Self::Arity(command), _) => wrong_arity(command.name),
            (Self::Unknown(_), Some(_)) => unknown_subcommand(words),
            (Self::Unknown(_), None) => {
                let mut arguments = String::new();
                for word in &words[1..] {
                    let Some(room @ 1..) = QUOTED_BYTES_MAX.checked_sub(arguments.len()) else {
                        break;
                    };
                    arguments += &format!("'{}' ", quoted(&word[..word.len().min(room)]));
                }
                let name = quoted(words[0]);
                Resp::error(format!(
                    "ERR unknown command '{name}', with args beginning with: {arguments}"
                ))
            }
        }
    }
}

fn unknown_subcommand(words: &[&[u8]]) -> Resp {
    let (family, name) = (quoted(words[0]).to_ascii_uppercase(), quoted(words[1]));
    Resp::error(format!("ERR unknown subcommand '{name}'. Try {family} HELP."))
}

/// All commands and subcommands.
pub fn all() -> &'static [RedisCommand] {
    COMMANDS
}

/// Whether the door serves a command that `INFO commandstats` of a Redis names. Before version 7, that has only the
/// first word of a subcommand.
pub fn is_served(name: &str) -> bool {
    find_row(name.as_bytes()).is_some()
        || name.get(..8).is_some_and(|family| family.eq_ignore_ascii_case("cluster|"))
}

fn find_row(name: &[u8]) -> Option<&'static RedisCommand> {
    COMMANDS.iter().find(|command| command.name.as_bytes().eq_ignore_ascii_case(name))
}

/// The command that a request means; it has at least one word.
pub fn find(words: &[&[u8]]) -> Result<&'static RedisCommand, NoCommand> {
    let unknown = |name: String| NoCommand::Unknown(name.to_ascii_lowercase());
    let mut command = named(words[0]).ok_or_else(|| unknown(quoted(words[0])))?;
    if let Some(word) = words.get(1).filter(|_| command.has_subcommands()) {
        let found = command
            .subcommands()
            .find(|it| it.name.as_bytes()[command.name.len() + 1..].eq_ignore_ascii_case(word));
        command = found.ok_or_else(|| unknown(format!("{}|{}", command.name, quoted(word))))?;
    }
    let least = usize::from(command.arity.unsigned_abs());
    match words.len() == least || (command.arity < 0 && words.len() > least) {
        true => Ok(command),
        false => Err(NoCommand::Arity(command)),
    }
}

/// The command with this first word.
fn named(word: &[u8]) -> Option<&'static RedisCommand> {
    static BY_NAME: LazyLock<Vec<(u128, &RedisCommand)>> = LazyLock::new(|| {
        let mut rows: Vec<_> = (COMMANDS.iter().filter(|it| !it.is_subcommand()))
            .filter_map(|command| Some((packed(command.name.as_bytes())?, command)))
            .collect();
        rows.sort_by_key(|(name, _)| *name);
        rows
    });
    let at = BY_NAME.binary_search_by_key(&packed(word)?, |(name, _)| *name).ok()?;
    Some(BY_NAME[at].1)
}

/// A short word in lower case, and its length, as one number.
fn packed(word: &[u8]) -> Option<u128> {
    let mut bytes = [0; 16];
    let (length, letters) = bytes.split_first_mut()?;
    letters.get_mut(..word.len())?.copy_from_slice(word);
    *length = word.len() as u8;
    bytes.make_ascii_lowercase();
    Some(u128::from_le_bytes(bytes))
}

impl RedisCommand {
    /// Whether a client with these rights may send it.
    pub fn allows(&self, rights: PortRights) -> bool {
        match self.kind {
            CommandKind::Write(_) | CommandKind::Survey(RedisSurvey::Flush { .. }) => rights.manage,
            CommandKind::Script if self.name == "script|flush" => rights.manage,
            CommandKind::Publish(_) => rights.publish,
            CommandKind::Read(_)
            | CommandKind::Subscribe(_)
            | CommandKind::Survey(_)
            | CommandKind::Transaction(TransactionVerb::Watch) => rights.read,
            _ => rights.read || self.name != "client|list",
        }
    }

    fn is_subcommand(&self) -> bool {
        self.name.contains('|')
    }

    fn has_subcommands(&self) -> bool {
        matches!(self.kind, CommandKind::Family) || self.name == "command"
    }

    fn subcommands(&self) -> impl Iterator<Item = &'static Self> + use<> {
        let family = self.name;
        let is_of_family = move |name: &str| name.split_once('|').is_some_and(|it| it.0 == family);
        COMMANDS.iter().filter(move |command| is_of_family(command.name))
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
    pub(super) fn count(&self, command: &RedisCommand) {
        if let Some(row) = COMMANDS.element_offset(command) {
            self.0[row].fetch_add(1, Ordering::Relaxed);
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
    fn each_row_is_found_by_its_own_words_in_any_case() {
        for command in all().iter().filter(|it| !matches!(it.kind, CommandKind::Family)) {
            let name = command.name.to_ascii_uppercase();
            let mut words: Vec<_> = name.split('|').map(str::as_bytes).collect();
            assert!(words.len() <= command.arity.unsigned_abs().into(), "{name}");
            words.resize(command.arity.unsigned_abs().into(), b"x");
            assert!(find(&words).is_ok_and(|found| std::ptr::eq(found, command)), "{name}");
            assert!(is_served(&name));
        }
    }

    #[test]
    fn other_names_are_unknown() {
        for name in ["lpush", "get\0", "", "client|id", "a-name-of-many-letters"] {
            assert!(matches!(find(&[name.as_bytes()]), Err(NoCommand::Unknown(it)) if it == name));
        }
        let found = find(&[b"CONFIG", b"Set"]);
        assert!(matches!(found, Err(NoCommand::Unknown(name)) if name == "config|set"));
        assert!(!is_served("config|set") && is_served("cluster|info"));
    }
}
