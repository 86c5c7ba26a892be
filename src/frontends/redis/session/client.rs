//! `CLIENT` and its subcommands: connection names, and the list of this node's connections.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::RedisSession;
use crate::errors::{SYNTAX, quoted};
use crate::resp::{Resp, parse_integer};
use orbweb_ports::{ConnectionInfo, PortProtocol};

/// Maximum length of a client name, library name or library version.
const NAME_BYTES_MAX: usize = 1 << 10;

/// The names that a client has reported.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ClientNames {
    client: String,
    library: String,
    version: String,
}

/// Checks that a name is safe in the space-separated output of `CLIENT LIST`.
fn validate_name(arg: &[u8], label: &str) -> Result<String, Resp> {
    if arg.len() > NAME_BYTES_MAX {
        Err(Resp::error(format!("ERR {label} may have at most {NAME_BYTES_MAX} bytes.")))
    } else if !arg.iter().all(u8::is_ascii_graphic) {
        Err(Resp::error(format!(
            "ERR {label} cannot contain spaces, newlines or special characters."
        )))
    } else {
        Ok(String::from_utf8_lossy(arg).into_owned())
    }
}

pub(super) fn set_client_name(session: &mut RedisSession, name: &[u8]) -> Result<(), Resp> {
    session.names.client = validate_name(name, "Client names")?;
    session.entry.set_name(name);
    Ok(())
}

pub(crate) fn id(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    Ok(Resp::count(session.entry.id()))
}

pub(crate) fn getname(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    let name = &session.names.client;
    Ok(if name.is_empty() { Resp::Nil } else { Resp::bulk(name) })
}

pub(crate) fn setname(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    set_client_name(session, args[2]).map(|()| Resp::OK)
}

pub(crate) fn setinfo(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let (names, field) = (&mut session.names, quoted(args[2]));
    match field.to_ascii_lowercase().as_str() {
        "lib-name" => names.library = validate_name(args[3], &field)?,
        "lib-ver" => names.version = validate_name(args[3], &field)?,
        _ => return Err(Resp::error(format!("ERR Unrecognized option '{field}'"))),
    }
    session.entry.set_library(format!("{} {}", names.library, names.version).trim_end().as_bytes());
    Ok(Resp::OK)
}

/// `NO-EVICT` and `NO-TOUCH` control eviction. The node evicts nothing, so both have no effect.
pub(crate) fn ignore_flag(_: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let is_valid = args[2].eq_ignore_ascii_case(b"on") || args[2].eq_ignore_ascii_case(b"off");
    is_valid.then_some(Resp::OK).ok_or(SYNTAX)
}

pub(crate) fn info(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    let (database, version) = (session.database, session.version as u8);
    Ok(Resp::Verbatim(format!(
        "{} db={database} resp={version}\n",
        format_client(&session.entry.info())
    )))
}

pub(crate) fn list(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let ids = match &args[2..] {
        [] => None,
        [option, ids @ ..] if option.eq_ignore_ascii_case(b"id") && !ids.is_empty() => {
            let ids = ids.iter().map(|id| parse_integer(id).and_then(|id| u64::try_from(id).ok()));
            let ids: Option<BTreeSet<_>> = ids.collect();
            Some(ids.ok_or(Resp::static_error("ERR Invalid client ID"))?)
        }
        _ => return Err(SYNTAX),
    };
    let mut clients = session.service.context.ports.list_connections();
    clients.retain(|client| client.protocol == PortProtocol::Redis);
    clients.retain(|client| ids.as_ref().is_none_or(|ids| ids.contains(&client.id)));
    Ok(Resp::Verbatim(clients.iter().map(|client| format_client(client) + "\n").collect()))
}

fn format_client(client: &ConnectionInfo) -> String {
    let ConnectionInfo { id, address, name, commands, unread_bytes, .. } = client;
    let (library, version) = client.library.split_once(' ').unwrap_or((&client.library, ""));
    let user = if client.key_name.is_empty() {
        "default".to_owned()
    } else {
        client.key_name.replace(' ', "_")
    };
    format!(
        "id={id} addr={address} name={name} age={} omem={unread_bytes} tot-cmds={commands} user={user} \
         lib-name={library} lib-ver={version}",
        client.age.as_secs()
    )
}
