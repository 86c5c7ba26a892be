//! `CLIENT` and its subcommands: connection names, and the list of connections.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::RedisSession;
use super::activity::Activity;
use crate::RedisService;
use crate::errors::{SYNTAX, quoted};
use crate::resp::{Resp, parse_integer};
use orbweb_ports::{ConnectionInfo, PortProtocol, SocketInfo, yield_if_due};

/// Maximum length of a client name, library name or library version.
const NAME_BYTES_MAX: usize = 1 << 10;

/// A node sends no more of its list to another one.
const SHARED_BYTES_MAX: usize = 512 << 10;

/// The names that a client has reported.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ClientNames {
    pub(super) client: String,
    pub(super) library: String,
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

/// `NO-EVICT` and `NO-TOUCH` have no effect.
pub(crate) fn ignore_flag(_: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let is_valid = args[2].eq_ignore_ascii_case(b"on") || args[2].eq_ignore_ascii_case(b"off");
    is_valid.then_some(Resp::OK).ok_or(SYNTAX)
}

pub(crate) fn info(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    session.report_activity(false);
    let activity = session.service.activities.get(session.entry.id());
    Ok(Resp::Verbatim(format_client(&session.entry.info(), &activity)))
}

pub(crate) async fn list(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let filter = ClientFilter::parse(&args[2..])?;
    session.report_activity(false);
    let mut lines = String::new();
    for client in session.service.context.ports.list_connections() {
        let activity = session.service.activities.get(client.id);
        if client.protocol == PortProtocol::Redis && filter.matches(client.id, &activity) {
            lines += &format_client(&client, &activity);
        }
        yield_if_due().await;
    }

    if matches!(filter, ClientFilter::All) {
        lines.extend(session.service.context.peers.named_clients().await);
    }
    Ok(Resp::Verbatim(lines))
}

pub(crate) fn named_clients(service: &RedisService) -> String {
    let mut lines = String::new();
    for client in service.context.ports.list_connections() {
        if client.protocol == PortProtocol::Redis
            && !client.name.is_empty()
            && lines.len() < SHARED_BYTES_MAX
        {
            lines += &format_client(&client, &service.activities.get(client.id));
        }
    }
    lines
}

/// The options of `CLIENT LIST`.
enum ClientFilter {
    All,
    Ids(BTreeSet<u64>),
    Type { is_subscriber: bool },
}

impl ClientFilter {
    fn parse(options: &[&[u8]]) -> Result<Self, Resp> {
        match options {
            [] => Ok(Self::All),
            [option, ids @ ..] if option.eq_ignore_ascii_case(b"id") && !ids.is_empty() => {
                let ids = ids.iter().map(|id| u64::try_from(parse_integer(id)?).ok());
                let ids: Option<_> = ids.collect();
                ids.map(Self::Ids).ok_or(Resp::static_error("ERR Invalid client ID"))
            }
            [option, name] if option.eq_ignore_ascii_case(b"type") => {
                match quoted(name).to_ascii_lowercase().as_str() {
                    "normal" => Ok(Self::Type { is_subscriber: false }),
                    "pubsub" => Ok(Self::Type { is_subscriber: true }),
                    "master" | "replica" | "slave" => Ok(Self::Ids(BTreeSet::new())),
                    _ => Err(Resp::error(format!("ERR Unknown client type '{}'", quoted(name)))),
                }
            }
            _ => Err(SYNTAX),
        }
    }

    fn matches(&self, id: u64, activity: &Activity) -> bool {
        match self {
            Self::All => true,
            Self::Ids(ids) => ids.contains(&id),
            Self::Type { is_subscriber } => activity.is_subscriber() == *is_subscriber,
        }
    }
}

/// A line with all fields of Redis 7.2, because some libraries fail if one is missing. The sizes of Redis' own buffers
/// are 0.
fn format_client(client: &ConnectionInfo, activity: &Activity) -> String {
    let ConnectionInfo { id, address, name, commands, unread_bytes, .. } = client;
    let SocketInfo { local_address, descriptor } = &client.socket;
    let Activity { database, channels, patterns, shard_channels, queued, .. } = activity;
    let (library, version) = client.library.split_once(' ').unwrap_or((&client.library, ""));
    let user = if client.key_name.is_empty() {
        "default".to_owned()
    } else {
        client.key_name.replace(' ', "_")
    };
    let (command, idle) =
        activity.last_command.map_or(("NULL", client.age), |(name, at)| (name, at.elapsed()));
    let (multi, multi_bytes) = queued.map_or((-1, 0), |it| (it.commands as i64, it.bytes));
    format!(
        "id={id} addr={address} laddr={local_address} fd={descriptor} name={name} age={} idle={} flags={} \
         db={database} sub={channels} psub={patterns} ssub={shard_channels} multi={multi} qbuf=0 qbuf-free=0 \
         argv-mem=0 multi-mem={multi_bytes} rbs=0 rbp=0 obl=0 oll=0 omem={unread_bytes} tot-mem={} events={} \
         cmd={command} user={user} redir=-1 resp={} lib-name={library} lib-ver={version} tot-cmds={commands}\n",
        client.age.as_secs(),
        idle.as_secs(),
        activity.flags(),
        multi_bytes + unread_bytes,
        if *unread_bytes == 0 { "r" } else { "rw" },
        activity.version as u8,
    )
}
