//! The commands with which a client begins, checks and ends its connection.
use super::errors::{SYNTAX, quoted, wrong_arity};
use super::resp::{Resp, RespVersion, integer};
use super::session::RedisSession;
use super::values::database;
use super::{CLAIMED_VERSION, client};
use crate::ports::PortRights;

pub(super) fn hello(session: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    let version = match words.get(1).map(|word| integer(word)) {
        None => session.version,
        Some(Some(2)) => RespVersion::Two,
        Some(Some(3)) => RespVersion::Three,
        Some(Some(_)) => return Err(Resp::fixed_error("NOPROTO unsupported protocol version")),
        Some(None) => {
            return Err(Resp::fixed_error(
                "ERR Protocol version is not an integer or out of range",
            ));
        }
    };
    let (mut options, mut name) = (words.get(2..).unwrap_or_default(), None);
    while let [option, behind @ ..] = options {
        options = match behind {
            [user, password, rest @ ..] if option.eq_ignore_ascii_case(b"auth") => {
                log_in(session, user, password)?;
                rest
            }
            [chosen, rest @ ..] if option.eq_ignore_ascii_case(b"setname") => {
                name = Some(*chosen);
                rest
            }
            _ => {
                let option = quoted(option);
                return Err(Resp::error(format!("ERR Syntax error in HELLO option '{option}'")));
            }
        };
    }
    if session.rights.is_none() {
        session.pace.count();
        return Err(Resp::fixed_error(
            "NOAUTH HELLO must be called with the client already authenticated; or send HELLO 3 AUTH default PASSWORD",
        ));
    }
    name.map_or(Ok(()), |name| client::rename(session, name))?;
    session.version = version;
    Ok(Resp::map([
        ("server", Resp::bulk("redis")),
        ("version", Resp::bulk(CLAIMED_VERSION)),
        ("proto", Resp::Integer(version as i64)),
        ("id", Resp::count(session.seat.id())),
        ("mode", Resp::bulk("standalone")),
        ("role", Resp::bulk("master")),
        ("modules", Resp::Array(Vec::new())),
    ]))
}

pub(super) fn auth(session: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    match words {
        [_, _] if !session.seat.needs_password() => Err(Resp::fixed_error(
            "ERR AUTH <password> called without any password configured for the default user. \
             Are you sure your configuration is correct?",
        )),
        [_, password] => log_in(session, b"default", password),
        [_, user, password] => log_in(session, user, password),
        _ => Err(SYNTAX),
    }
}

/// The password alone decides, so a URL can keep the name of its user.
fn log_in(session: &mut RedisSession, user: &[u8], password: &[u8]) -> Result<Resp, Resp> {
    let rights = match session.seat.needs_password() {
        true => session.seat.log_in(password),
        false => (user == b"default").then_some(PortRights::ALL),
    };
    if rights.is_none() {
        session.pace.count();
        return Err(Resp::fixed_error(
            "WRONGPASS invalid username-password pair or user is disabled.",
        ));
    }
    session.rights = rights;
    Ok(Resp::OK)
}

pub(super) fn select(session: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    session.database = database(words[1])?;
    Ok(Resp::OK)
}

pub(super) fn ping(session: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    let text = words.get(1).map(Resp::bulk);
    match words.len() {
        3.. => Err(wrong_arity("ping")),
        _ if session.only_listens() => {
            Ok(Resp::Array(vec![Resp::bulk("pong"), text.unwrap_or_else(|| Resp::bulk(""))]))
        }
        _ => Ok(text.unwrap_or(Resp::status("PONG"))),
    }
}

pub(super) fn echo(_: &mut RedisSession, words: &[&[u8]]) -> Result<Resp, Resp> {
    Ok(Resp::bulk(words[1]))
}

pub(super) fn quit(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    session.has_quit = true;
    Ok(Resp::OK)
}

pub(super) fn reset(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    client::rename(session, b"")?;
    (session.version, session.database, session.transaction, session.subscriptions) =
        Default::default();
    session.pipeline.start_subscribing();
    session.rights = (!session.seat.needs_password()).then_some(PortRights::ALL);
    Ok(Resp::status("RESET"))
}
