//! `CLIENT` and its subcommands: what a connection is called, and the list of this node's connections.
use std::collections::BTreeSet;

use super::errors::{SYNTAX, quoted};
use super::resp::{Resp, integer};
use super::session::RedisSession;
use crate::ports::{PortProtocol, PortRow};

/// Longest name of a client, of its library, and of that one's version.
const NAME_BYTES_MAX: usize = 1 << 10;

/// What a client has said of itself.
#[derive(Debug, Default)]
pub(super) struct ClientNames {
    own: String,
    library: String,
    version: String,
}

/// A name that can stand between spaces in `CLIENT LIST`.
fn checked(word: &[u8], what: &str) -> Result<String, Resp> {
    if word.len() > NAME_BYTES_MAX {
        Err(Resp::error(format!("ERR {what} may have at most {NAME_BYTES_MAX} bytes.")))
    } else if !word.iter().all(u8::is_ascii_graphic) {
        Err(Resp::error(format!(
            "ERR {what} cannot contain spaces, newlines or special characters."
        )))
    } else {
        Ok(String::from_utf8_lossy(word).into_owned())
    }
}

pub(super) fn rename(session: &mut RedisSession, name: &[u8]) -> Result<(), Resp> {
    session.names.own = checked(name, "Client names")?;
    session.seat.set_name(name);
    Ok(())
}

pub(super) fn id(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    Ok(Resp::count(session.seat.id()))
}

pub(super) fn getname(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    let name = &session.names.own;
    Ok(if name.is_empty() { Resp::Nil } else { Resp::bulk(name) })
}

pub(super) fn setname(session: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    rename(session, words[2]).map(|()| Resp::OK)
}

pub(super) fn setinfo(session: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    let (names, field) = (&mut session.names, quoted(words[2]));
    match field.to_ascii_lowercase().as_str() {
        "lib-name" => names.library = checked(words[3], &field)?,
        "lib-ver" => names.version = checked(words[3], &field)?,
        _ => return Err(Resp::error(format!("ERR Unrecognized option '{field}'"))),
    }
    session.seat.set_library(format!("{} {}", names.library, names.version).trim_end().as_bytes());
    Ok(Resp::OK)
}

/// `NO-EVICT` and `NO-TOUCH` are about eviction. The node evicts nothing, so both always hold.
pub(super) fn switch(_: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    let is_choice = words[2].eq_ignore_ascii_case(b"on") || words[2].eq_ignore_ascii_case(b"off");
    is_choice.then_some(Resp::OK).ok_or(SYNTAX)
}

pub(super) fn info(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    let (database, version) = (session.database, session.version as u8);
    Ok(Resp::Text(format!("{} db={database} resp={version}\n", line(&session.seat.row()))))
}

pub(super) fn list(session: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    let ids = match &words[2..] {
        [] => None,
        [option, ids @ ..] if option.eq_ignore_ascii_case(b"id") && !ids.is_empty() => {
            let ids = ids.iter().map(|id| integer(id).and_then(|id| u64::try_from(id).ok()));
            let ids: Option<BTreeSet<_>> = ids.collect();
            Some(ids.ok_or(Resp::fixed_error("ERR Invalid client ID"))?)
        }
        _ => return Err(SYNTAX),
    };
    let mut rows = session.door.parts.ports.rows();
    rows.retain(|row| row.protocol == PortProtocol::Redis);
    rows.retain(|row| ids.as_ref().is_none_or(|ids| ids.contains(&row.id)));
    Ok(Resp::Text(rows.iter().map(|row| line(row) + "\n").collect()))
}

fn line(row: &PortRow) -> String {
    let PortRow { id, address, name, commands, unread_bytes, .. } = row;
    let (library, version) = row.library.split_once(' ').unwrap_or((&row.library, ""));
    let user = if row.key.is_empty() { "default".to_owned() } else { row.key.replace(' ', "_") };
    format!(
        "id={id} addr={address} name={name} age={} omem={unread_bytes} tot-cmds={commands} user={user} \
         lib-name={library} lib-ver={version}",
        row.age.as_secs()
    )
}
