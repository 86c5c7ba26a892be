//! `COMMAND` and its subcommands: the table, as clients ask for it.
use super::{COMMANDS, CommandKind, RedisCommand, find_row};
use crate::redis::resp::Resp;
use crate::redis::session::RedisSession;
use crate::redis::surveys::RedisSurvey;

fn without_subcommands() -> impl Iterator<Item = &'static RedisCommand> {
    COMMANDS.iter().filter(|command| !command.is_subcommand())
}

pub(super) fn info(_: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    Ok(Resp::Array(match words {
        [_] | [_, _] => without_subcommands().map(described).collect(),
        _ if words.len() > 2 + 4 * COMMANDS.len() => {
            return Err(Resp::fixed_error("ERR too many names; COMMAND alone describes all"));
        }
        _ => words[2..].iter().map(|name| find_row(name).map_or(Resp::Nil, described)).collect(),
    }))
}

pub(super) fn count(_: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    Ok(Resp::count(without_subcommands().count()))
}

pub(super) fn list(_: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    Ok(Resp::Array(COMMANDS.iter().map(|command| Resp::bulk(command.name)).collect()))
}

/// `redis-cli` asks for texts to show while a person types. The node has none.
pub(super) fn docs(_: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    Ok(Resp::Map(Vec::new()))
}

fn described(command: &RedisCommand) -> Resp {
    let flag = match command.kind {
        CommandKind::Write(_) | CommandKind::Survey(RedisSurvey::Flush { .. }) => Some("write"),
        CommandKind::Read(_) | CommandKind::Survey(_) => Some("readonly"),
        CommandKind::Publish(_) | CommandKind::Subscribe(_) | CommandKind::Unsubscribe(_) => {
            Some("pubsub")
        }
        CommandKind::Greeting(_) => Some("no_auth"),
        _ => None,
    };
    let (keys, number) = (command.keys, |number: i8| Resp::Integer(number.into()));
    let mut fields = vec![Resp::bulk(command.name), number(command.arity)];
    fields.push(Resp::Set(flag.into_iter().map(Resp::status).collect()));
    fields.extend([keys.first, keys.last, keys.step].map(number));
    // Categories of rights, tips, and further descriptions of keys.
    fields.extend(vec![Resp::Set(Vec::new()); 3]);
    fields.push(Resp::Array(command.subcommands().map(described).collect()));
    Resp::Array(fields)
}
