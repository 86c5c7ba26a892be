//! A minimal client of the Redis protocol, for `redis-check` and `redis-copy`. Errors never include the URL,
//! because it may contain a password.
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::BytesMut;
use percent_encoding::percent_decode_str;
use rustls::{ClientConnection, StreamOwned};
use thiserror::Error;
use url::Url;

use orbweb_redis::resp::{Resp, RespVersion};
use orbweb_runtime::root_cas;
use orbweb_runtime::sanitize::single_line;

/// The timeout for connecting, and for each read and write.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of the replies to one pipeline in bytes: enough to list 100,000 clients.
const REPLY_BYTES_MAX: u64 = 64 << 20;
/// The maximum size of a reply's first line in bytes.
const LINE_BYTES_MAX: u64 = 1024;
/// The maximum nesting of arrays in a reply. That of `XINFO STREAM` or `XRANGE` has three levels.
const DEPTH_MAX: usize = 3;
const NOT_REDIS: &str = "the server doesn't speak the Redis protocol";
const URL_FORMAT_ERROR: &str = "the URL must be redis://[[USER]:PASSWORD@]HOST[:PORT], rediss://… or unix:///PATH; \
    encode characters such as / # ? in a password as %2F %23 %3F";

/// The replies to a pipeline are larger than a connection reads. Fewer of them may fit.
#[derive(Debug, Error)]
#[error("the replies exceed {REPLY_BYTES_MAX} bytes")]
pub(super) struct RepliesTooLarge;

trait ReadWrite: Read + Write {}
impl<T: Read + Write> ReadWrite for T {}

/// A blocking connection to a Redis server.
pub(super) struct RedisConnection {
    stream: BufReader<Box<dyn ReadWrite>>,
    /// Whether it has logged in with a password.
    pub(super) has_password: bool,
}

impl RedisConnection {
    /// Connects, and authenticates if the URL has a password.
    pub(super) fn connect(url: &str) -> anyhow::Result<Self> {
        let url = Url::parse(url).map_err(|_| anyhow!(URL_FORMAT_ERROR))?;
        let mut redis = Self { stream: BufReader::new(open(&url)?), has_password: false };
        // As in redis-cli, a single value before the `@` is the password.
        let parts = [url.username(), url.password().unwrap_or_default()];
        let credentials = parts.into_iter().filter(|part| !part.is_empty());
        let credentials: Vec<Vec<u8>> =
            credentials.map(|part| percent_decode_str(part).collect()).collect();
        if !credentials.is_empty() {
            let reply = redis.exchange(&[&[b"AUTH".to_vec()], &credentials[..]].concat());
            reply.context("can't log in")?;
            redis.has_password = true;
        }
        Ok(redis)
    }

    /// Sends a command and returns its reply, which must be a string.
    pub(super) fn query(&mut self, args: &[&str]) -> anyhow::Result<String> {
        self.exchange(args).with_context(|| format!("`{}` has failed", args.join(" ")))
    }

    pub(super) fn info(&mut self) -> anyhow::Result<ServerInfo> {
        self.query(&["INFO"]).map(|text| ServerInfo::parse(&text))
    }

    /// Sends a command and returns its reply, which may be an error.
    pub(super) fn call(&mut self, args: &[impl AsRef<[u8]>]) -> anyhow::Result<Resp> {
        self.pipeline([args].into_iter())?.pop().context(NOT_REDIS)
    }

    /// Sends commands together and returns their replies. After an error, the connection is unusable.
    pub(super) fn pipeline(
        &mut self,
        commands: impl Iterator<Item = impl IntoIterator<Item = impl AsRef<[u8]>>>,
    ) -> anyhow::Result<Vec<Resp>> {
        let (mut requests, mut count) = (BytesMut::new(), 0);
        for args in commands {
            let request = Resp::Array(args.into_iter().map(Resp::bulk).collect());
            request.write(RespVersion::Two, &mut requests);
            count += 1;
        }
        // No `io::Error`: the CLI would take a broken pipe for its closed output, and exit with 0.
        self.stream
            .get_mut()
            .write_all(&requests)
            .map_err(|error| anyhow!("can't send: {error}"))?;
        let mut bytes_left = REPLY_BYTES_MAX;
        (0..count).map(|_| self.read_reply(DEPTH_MAX, &mut bytes_left)).collect()
    }

    fn exchange(&mut self, args: &[impl AsRef<[u8]>]) -> anyhow::Result<String> {
        match self.call(args)? {
            Resp::Status(status) => Ok(status.into_owned()),
            Resp::Bulk(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
            Resp::Error(error) if error.starts_with("NOAUTH") => {
                bail!("Redis requires a password: write it as redis://:PASSWORD@HOST")
            }
            Resp::Error(error) if error.contains("without any password configured") => bail!(
                "the server has no password: remove it from the URL, or set `redis.password` if it is a node"
            ),
            Resp::Error(error) => bail!("Redis replied: {}", single_line(&error)),
            _ => bail!(NOT_REDIS),
        }
    }

    fn read_reply(&mut self, depth: usize, bytes_left: &mut u64) -> anyhow::Result<Resp> {
        let mut charge = |bytes: u64| {
            let left = bytes_left.checked_sub(bytes).map(|left| *bytes_left = left);
            left.ok_or(RepliesTooLarge)
        };
        let mut line = Vec::new();
        let read = self.stream.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        let read = read.context("no reply received; a server with TLS needs rediss://")?;
        ensure!(read > 0, "the server has closed the connection; one with TLS needs rediss://");
        charge((read + size_of::<Resp>()) as u64)?;
        let line = String::from_utf8_lossy(&line);
        match line.strip_suffix("\r\n").and_then(|line| line.split_at_checked(1)) {
            Some(("+", status)) => Ok(Resp::Status(status.to_owned().into())),
            Some(("-", error)) => Ok(Resp::error(error.to_owned())),
            Some((":", number)) if let Ok(number) = number.parse() => Ok(Resp::Integer(number)),
            Some(("$" | "*", "-1")) => Ok(Resp::Nil),
            Some(("$", length)) if let Ok(length) = length.parse() => {
                charge(length)?;
                let mut bytes = vec![0; length as usize + "\r\n".len()];
                self.stream.read_exact(&mut bytes)?;
                bytes.truncate(length as usize);
                Ok(Resp::Bulk(bytes.into()))
            }
            Some(("*", count)) if let (Ok(count), 1..) = (count.parse::<u64>(), depth) => {
                let items = (0..count).map(|_| self.read_reply(depth - 1, bytes_left));
                items.collect::<Result<_, _>>().map(Resp::Array)
            }
            _ => bail!(NOT_REDIS),
        }
    }
}

/// The fields of a reply to `INFO`.
pub(super) struct ServerInfo(BTreeMap<String, String>);

impl ServerInfo {
    pub(super) fn parse(text: &str) -> Self {
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Self(fields.map(|(name, value)| (name.to_owned(), single_line(value))).collect())
    }

    pub(super) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("?", String::as_str)
    }

    /// A missing field counts as 0.
    pub(super) fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    pub(super) fn is_orbweb(&self) -> bool {
        self.0.contains_key("orbweb_version")
    }

    /// The databases that have keys, in order, each with its number of keys.
    pub(super) fn databases(&self) -> Vec<(u32, u64)> {
        let database = |(name, counts): (&String, &String)| {
            let keys = counts.split(',').find_map(|count| count.strip_prefix("keys="))?;
            Some((name.strip_prefix("db")?.parse().ok()?, keys.parse().ok()?))
        };
        let mut databases: Vec<_> = self.0.iter().filter_map(database).collect();
        databases.sort_unstable();
        databases
    }
}

/// The database that the path of a URL names.
pub(super) fn database_in_url(url: &str) -> anyhow::Result<Option<u32>> {
    let url = Url::parse(url).map_err(|_| anyhow!(URL_FORMAT_ERROR))?;
    let path = Some(url.path().trim_start_matches('/'));
    let path = path.filter(|path| !path.is_empty() && url.scheme() != "unix");
    path.map(str::parse).transpose().context("the database in a URL must be a number")
}

fn open(url: &Url) -> anyhow::Result<Box<dyn ReadWrite>> {
    let host = url.host_str().map(|host| host.trim_matches(['[', ']']));
    let port = url.port().unwrap_or(6379);
    match (url.scheme(), host) {
        ("redis", Some(host)) => Ok(Box::new(connect_tcp(host, port)?)),
        ("rediss", Some(host)) => {
            let tls = ClientConnection::new(
                root_cas::client_config()?.into(),
                host.to_owned().try_into()?,
            )?;
            let mut stream = StreamOwned::new(tls, connect_tcp(host, port)?);
            let handshake = stream.conn.complete_io(&mut stream.sock);
            handshake
                .context("the TLS handshake failed; to trust a private CA, set SSL_CERT_FILE")?;
            Ok(Box::new(stream))
        }
        ("unix", _) => {
            let path = percent_decode_str(url.path()).decode_utf8()?;
            let stream =
                UnixStream::connect(&*path).with_context(|| format!("can't connect to {path}"))?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.set_write_timeout(Some(TIMEOUT))?;
            Ok(Box::new(stream))
        }
        _ => bail!(URL_FORMAT_ERROR),
    }
}

fn connect_tcp(host: &str, port: u16) -> anyhow::Result<TcpStream> {
    let error_context = || format!("can't connect to {host}, port {port}");
    let mut last_error = anyhow!("the host name doesn't resolve");
    for address in (host, port).to_socket_addrs().with_context(error_context)? {
        match TcpStream::connect_timeout(&address, TIMEOUT) {
            Ok(stream) => {
                stream.set_read_timeout(Some(TIMEOUT))?;
                stream.set_write_timeout(Some(TIMEOUT))?;
                return Ok(stream);
            }
            Err(error) => last_error = error.into(),
        }
    }
    Err(last_error.context(error_context()))
}
