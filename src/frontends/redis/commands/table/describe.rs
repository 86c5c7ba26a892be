//! `COMMAND` and its subcommands, which describe the command table to clients.
use super::COMMANDS;
use crate::cluster_wide::ClusterWideCommand;
use crate::commands::{CommandKind, LookupError, RedisCommand, find_by_full_name, lookup};
use crate::resp::{Resp, parse_integer};
use crate::session::RedisSession;
use crate::values::collections::streams::read::keys_and_ids;

fn top_level_commands() -> impl Iterator<Item = &'static RedisCommand> {
    COMMANDS.iter().filter(|command| !command.is_subcommand())
}

pub(super) fn info(_: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    Ok(Resp::Array(match args {
        [_] | [_, _] => top_level_commands().map(describe_command).collect(),
        _ if args.len() > 2 + 4 * COMMANDS.len() => {
            return Err(Resp::static_error(
                "ERR too many command names; use COMMAND without arguments to describe all commands",
            ));
        }
        _ => args[2..]
            .iter()
            .map(|name| find_by_full_name(name).map_or(Resp::Nil, describe_command))
            .collect(),
    }))
}

pub(super) fn count(_: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    Ok(Resp::count(top_level_commands().count()))
}

pub(super) fn list(_: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    Ok(Resp::Array(COMMANDS.iter().map(|command| Resp::bulk(command.name)).collect()))
}

/// `redis-cli` requests documentation for its typing hints. The node has none.
pub(super) fn docs(_: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    Ok(Resp::Map(Vec::new()))
}

/// Cluster clients ask for the keys of a command that has the flag `movablekeys`, to choose a node.
pub(super) fn getkeys(_: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let request = &args[2..];
    let command = lookup(request).map_err(|error| match error {
        LookupError::Unknown(_) => Resp::static_error("ERR Invalid command specified"),
        LookupError::WrongArity(_) => {
            Resp::static_error("ERR Invalid number of arguments specified for command")
        }
    })?;
    let mut keys: Vec<&[u8]> = Vec::new();
    if command.keys.first > 0 {
        let (first, last) = (command.keys.first.unsigned_abs().into(), command.keys.last);
        let last =
            if last < 0 { request.len() - usize::from(last.unsigned_abs()) } else { last as usize };
        keys.extend(request[first..=last].iter().step_by(command.args_per_key()));
    }
    if let Some(at) = key_count_position(command) {
        let count = parse_integer(request[at]).and_then(|count| usize::try_from(count).ok());
        let counted = count.and_then(|count| request[at + 1..].get(..count));
        keys.extend(
            counted.ok_or(Resp::static_error("ERR Invalid arguments specified for command"))?,
        );
    } else if command.name == "xread" {
        keys.extend(keys_and_ids(request)?[0]);
    } else if keys.is_empty() {
        return Err(Resp::static_error("ERR The command has no key arguments"));
    }
    Ok(Resp::Array(keys.into_iter().map(Resp::bulk).collect()))
}

/// The position of the argument that says how many keys follow it.
fn key_count_position(command: &RedisCommand) -> Option<usize> {
    match command.name {
        "sintercard" | "lmpop" | "zmpop" | "zunion" | "zinter" | "zdiff" | "zintercard" => Some(1),
        "blmpop" | "bzmpop" | "zunionstore" | "zinterstore" | "zdiffstore" | "eval" | "evalsha"
        | "eval_ro" | "evalsha_ro" => Some(2),
        _ => None,
    }
}

fn describe_command(command: &RedisCommand) -> Resp {
    let flag = match command.kind {
        CommandKind::Write(_) | CommandKind::ClusterWide(ClusterWideCommand::Flush { .. }) => {
            Some("write")
        }
        CommandKind::Read(_) | CommandKind::ClusterWide(_) => Some("readonly"),
        CommandKind::Publish(_) | CommandKind::Subscribe(_) | CommandKind::Unsubscribe(_) => {
            Some("pubsub")
        }
        CommandKind::NoAuth(_) => Some("no_auth"),
        _ => None,
    };
    let (keys, number) = (command.keys, |number: i8| Resp::Integer(number.into()));
    let mut fields = vec![Resp::bulk(command.name), number(command.arity)];
    let movable =
        (key_count_position(command).is_some() || command.name == "xread").then_some("movablekeys");
    fields.push(Resp::Set(flag.into_iter().chain(movable).map(Resp::status).collect()));
    fields.extend([keys.first, keys.last, keys.step].map(number));
    // ACL categories, tips and key specifications.
    fields.extend(vec![Resp::Set(Vec::new()); 3]);
    fields.push(Resp::Array(command.subcommands().map(describe_command).collect()));
    Resp::Array(fields)
}
