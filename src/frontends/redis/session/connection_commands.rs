//! Connection commands: `HELLO`, `AUTH`, `SELECT`, `PING`, `ECHO`, `QUIT` and `RESET`.
use super::info::REPORTED_VERSION;
use super::{RedisSession, client};
use crate::errors::{SYNTAX, quoted, wrong_arity};
use crate::resp::{Resp, RespVersion, parse_integer};
use crate::values::parse_database;
use orbweb_ports::PortRights;

pub(crate) fn hello(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let version = match args.get(1).map(|arg| parse_integer(arg)) {
        None => session.version,
        Some(Some(2)) => RespVersion::Two,
        Some(Some(3)) => RespVersion::Three,
        Some(Some(_)) => return Err(Resp::static_error("NOPROTO unsupported protocol version")),
        Some(None) => {
            return Err(Resp::static_error(
                "ERR Protocol version is not an integer or out of range",
            ));
        }
    };
    let (mut options, mut name) = (args.get(2..).unwrap_or_default(), None);
    while let [option, tail @ ..] = options {
        options = match tail {
            [user, password, rest @ ..] if option.eq_ignore_ascii_case(b"auth") => {
                authenticate(session, user, password)?;
                rest
            }
            [client_name, rest @ ..] if option.eq_ignore_ascii_case(b"setname") => {
                name = Some(*client_name);
                rest
            }
            _ => {
                let option = quoted(option);
                return Err(Resp::error(format!("ERR Syntax error in HELLO option '{option}'")));
            }
        };
    }
    if session.rights.is_none() {
        session.throttle.record(session.service.started_at);
        return Err(Resp::static_error(
            "NOAUTH HELLO must be called with the client already authenticated; or send HELLO 3 AUTH default PASSWORD",
        ));
    }
    name.map_or(Ok(()), |name| client::set_client_name(session, name))?;
    session.version = version;
    Ok(Resp::map([
        ("server", Resp::bulk("redis")),
        ("version", Resp::bulk(REPORTED_VERSION)),
        ("proto", Resp::Integer(version as i64)),
        ("id", Resp::count(session.entry.id())),
        ("mode", Resp::bulk("standalone")),
        ("role", Resp::bulk("master")),
        ("modules", Resp::Array(Vec::new())),
    ]))
}

pub(crate) fn auth(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    match args {
        [_, _] if !session.entry.needs_password() => {
            record_needless_password(session);
            Err(Resp::static_error(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            ))
        }
        [_, password] => authenticate(session, b"default", password),
        [_, user, password] => authenticate(session, user, password),
        _ => Err(SYNTAX),
    }
}

/// If a password is required, the username is ignored, so an existing URL can keep its username.
fn authenticate(session: &mut RedisSession, user: &[u8], password: &[u8]) -> Result<Resp, Resp> {
    let rights = match session.entry.needs_password() {
        true => session.entry.authenticate(password),
        false if user == b"default" => Some(PortRights::ALL),
        false => {
            record_needless_password(session);
            None
        }
    };
    if rights.is_none() {
        session.throttle.record(session.service.started_at);
        return Err(Resp::static_error(
            "WRONGPASS invalid username-password pair or user is disabled.",
        ));
    }
    session.rights = rights;
    Ok(Resp::OK)
}

/// Client libraries fail every request after such a login, so the operator must learn why.
fn record_needless_password(session: &RedisSession) {
    let detail = "the client sends a password, but the port has none: set `redis.password` to it";
    session.entry.record_refusal("wrong_password", detail);
}

pub(crate) fn select(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    session.database = parse_database(args[1])?;
    Ok(Resp::OK)
}

pub(crate) fn ping(session: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    let text = args.get(1).map(Resp::bulk);
    match args.len() {
        3.. => Err(wrong_arity("ping")),
        _ if session.is_in_subscriber_mode() => {
            Ok(Resp::Array(vec![Resp::bulk("pong"), text.unwrap_or_else(|| Resp::bulk(""))]))
        }
        _ => Ok(text.unwrap_or(Resp::status("PONG"))),
    }
}

pub(crate) fn echo(_: &mut RedisSession, args: &[&[u8]]) -> Result<Resp, Resp> {
    Ok(Resp::bulk(args[1]))
}

pub(crate) fn quit(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    session.has_quit = true;
    Ok(Resp::OK)
}

pub(crate) fn reset(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    client::set_client_name(session, b"")?;
    (session.version, session.database, session.transaction) = Default::default();
    session.is_read_only = false;
    session.pipeline.try_start_subscription_change();
    session.rights = (!session.entry.needs_password()).then_some(PortRights::ALL);
    Ok(Resp::status("RESET"))
}
