//! A minimal client for the user's existing Redis, for commands with string replies. Errors never include the URL,
//! because it may contain a password.
use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::BytesMut;
use percent_encoding::percent_decode_str;
use rustls::{ClientConnection, StreamOwned};
use url::Url;

use orbweb_redis::resp::{Resp, RespVersion};
use orbweb_runtime::root_cas;
use orbweb_runtime::sanitize::single_line;

/// The timeout for connecting, and for each read and write.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a reply in bytes: enough to list 100,000 clients.
const REPLY_BYTES_MAX: u64 = 64 << 20;
/// The maximum size of a reply's first line in bytes.
const LINE_BYTES_MAX: u64 = 1024;
const URL_FORMAT_ERROR: &str = "the URL must be redis://[[USER]:PASSWORD@]HOST[:PORT], rediss://… or unix:///PATH; \
    encode characters such as / # ? in a password as %2F %23 %3F";

trait ReadWrite: Read + Write {}
impl<T: Read + Write> ReadWrite for T {}

/// A blocking connection to a Redis server.
pub(super) struct RedisConnection(BufReader<Box<dyn ReadWrite>>);

impl RedisConnection {
    /// Connects, and authenticates if the URL has a password.
    pub(super) fn connect(url: &str) -> anyhow::Result<Self> {
        let url = Url::parse(url).map_err(|_| anyhow!(URL_FORMAT_ERROR))?;
        let mut redis = Self(BufReader::new(open(&url)?));
        // As in redis-cli, a single value before the `@` is the password.
        let parts = [url.username(), url.password().unwrap_or_default()];
        let credentials = parts.into_iter().filter(|part| !part.is_empty());
        let credentials: Vec<Vec<u8>> =
            credentials.map(|part| percent_decode_str(part).collect()).collect();
        if !credentials.is_empty() {
            let reply = redis.exchange(&[&[b"AUTH".to_vec()], &credentials[..]].concat());
            reply.context("can't log in")?;
        }
        Ok(redis)
    }

    /// Sends a command and returns its reply.
    pub(super) fn query(&mut self, args: &[&str]) -> anyhow::Result<String> {
        self.exchange(args).with_context(|| format!("`{}` has failed", args.join(" ")))
    }

    fn exchange(&mut self, args: &[impl AsRef<[u8]>]) -> anyhow::Result<String> {
        let mut request = BytesMut::new();
        Resp::Array(args.iter().map(Resp::bulk).collect()).write(RespVersion::Two, &mut request);
        self.0.get_mut().write_all(&request)?;
        let mut line = Vec::new();
        let read = self.0.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        let read = read.context("no reply received; a server with TLS needs rediss://")?;
        ensure!(read > 0, "the server has closed the connection; one with TLS needs rediss://");
        let line = String::from_utf8_lossy(&line);
        match line.trim_end().split_at_checked(1) {
            Some(("+", status)) => Ok(status.to_owned()),
            Some(("-", error)) if error.starts_with("NOAUTH") => {
                bail!("Redis requires a password: write it as redis://:PASSWORD@HOST")
            }
            Some(("-", error)) => bail!("Redis replied: {}", single_line(error)),
            Some(("$", length)) if let Ok(length @ ..=REPLY_BYTES_MAX) = length.parse() => {
                let mut text = vec![0; length as usize + "\r\n".len()];
                self.0.read_exact(&mut text)?;
                Ok(String::from_utf8_lossy(&text).into_owned())
            }
            _ => bail!("the server doesn't speak the Redis protocol"),
        }
    }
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
