//! `COMMAND` and its subcommands, which describe the command table to clients.
use super::COMMANDS;
use crate::cluster_wide::ClusterWideCommand;
use crate::commands::{CommandKind, RedisCommand, find_by_full_name};
use crate::resp::Resp;
use crate::session::RedisSession;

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
    fields.push(Resp::Set(flag.into_iter().map(Resp::status).collect()));
    fields.extend([keys.first, keys.last, keys.step].map(number));
    // ACL categories, tips and key specifications.
    fields.extend(vec![Resp::Set(Vec::new()); 3]);
    fields.push(Resp::Array(command.subcommands().map(describe_command).collect()));
    Resp::Array(fields)
}
