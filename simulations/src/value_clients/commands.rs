//! Translates operations into Redis commands, and replies into completions.
use anyhow::bail;
use orbweb_redis::resp::Resp;

use simulator::linearizable::{Completion, Key, Operation, Response};

/// The commands for an operation. The keys of a history share a hash tag, so they are in one slot.
pub(super) fn encode(history: usize, operation: &Operation) -> Vec<String> {
    let name = |key: Key| format!("{{h{history}}}{key}");
    let add = |key: Key, amount: i64| format!("INCRBY {} {amount}", name(key));
    let get = |key: &Key| format!("GET {}", name(*key));
    match *operation {
        Operation::Read(ref keys) if keys.len() == 1 => vec![get(&keys[0])],
        Operation::Read(ref keys) => transaction(keys.iter().map(get)),
        Operation::Add(key, amount) => vec![add(key, amount)],
        Operation::Set(key, value) => vec![format!("SET {} {value}", name(key))],
        Operation::SetIfAbsent(key, value) => vec![format!("SET {} {value} NX", name(key))],
        Operation::Delete(key) => vec![format!("DEL {}", name(key))],
        Operation::Transfer { from, to, amount } => {
            transaction([add(from, -amount), add(to, amount)])
        }
        Operation::LoseAll => unreachable!("clients never invoke LoseAll"),
    }
}

pub(super) fn transaction(commands: impl IntoIterator<Item = String>) -> Vec<String> {
    ["MULTI".to_owned()].into_iter().chain(commands).chain(["EXEC".to_owned()]).collect()
}

/// Decodes the replies to an operation's commands. Fails on replies that Redis would never send.
pub(super) fn decode(
    operation: &Operation,
    replies: &[Resp],
    now_us: u64,
) -> anyhow::Result<Completion> {
    let (queued, results) = match replies {
        [queued @ .., Resp::Array(results)] => (queued, &results[..]),
        _ => replies.split_at(replies.len().saturating_sub(1)),
    };
    if queued.iter().chain(results).any(is_error) {
        let is_refused = !queued.iter().any(is_error) && results.iter().all(is_refusal);
        return Ok(if is_refused { Completion::Refused } else { Completion::Unknown });
    }
    let response = match (operation, results) {
        (Operation::Read(_) | Operation::Add(..) | Operation::Transfer { .. }, _) => {
            Response::Values(results.iter().map(number).collect::<anyhow::Result<_>>()?)
        }
        (Operation::Set(..) | Operation::SetIfAbsent(..), [reply]) if *reply == Resp::OK => {
            Response::Changed(true)
        }
        (Operation::SetIfAbsent(..), [Resp::Nil]) | (Operation::Delete(_), [Resp::Integer(0)]) => {
            Response::Changed(false)
        }
        (Operation::Delete(_), [Resp::Integer(1)]) => Response::Changed(true),
        _ => bail!("I18: {replies:?} is not a valid reply to {operation:?}"),
    };
    Ok(Completion::Ok(now_us, response))
}

pub(super) fn is_error(reply: &Resp) -> bool {
    matches!(reply, Resp::Error(_))
}

/// Whether the error promises that nothing was written.
pub(super) fn is_refusal(reply: &Resp) -> bool {
    matches!(reply, Resp::Error(text) if text.starts_with("TRYAGAIN "))
}

fn number(reply: &Resp) -> anyhow::Result<Option<i64>> {
    match reply {
        Resp::Nil => Ok(None),
        Resp::Integer(number) => Ok(Some(*number)),
        Resp::Bulk(digits) => Ok(Some(str::from_utf8(digits)?.parse()?)),
        _ => bail!("I18: {reply:?} isn't a number"),
    }
}
