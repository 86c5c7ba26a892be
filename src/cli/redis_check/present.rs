//! A connection to the Redis that a user has now, for commands whose answers are texts. No error repeats the URL,
//! because it may hold a password.
use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::BytesMut;
use percent_encoding::percent_decode_str;
use rustls::{ClientConnection, StreamOwned};
use url::Url;

use crate::plain::in_line;
use crate::redis::resp::{Resp, RespVersion};
use crate::trust;

/// How long connecting, and each read and write, may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of an answer: the list of a hundred thousand clients.
const ANSWER_BYTES_MAX: u64 = 64 << 20;
/// Bytes of its first line.
const LINE_BYTES_MAX: u64 = 1024;
const FORMS: &str = "the URL must be redis://[[USER]:PASSWORD@]HOST[:PORT], rediss://… or unix:///PATH; \
    write signs such as / # ? in a password as %2F %23 %3F";

trait TwoWay: Read + Write {}
impl<T: Read + Write> TwoWay for T {}

/// See the module.
pub(super) struct PresentRedis(BufReader<Box<dyn TwoWay>>);

impl PresentRedis {
    /// Connects, and logs in if the URL has a password.
    pub(super) fn connect(url: &str) -> anyhow::Result<Self> {
        let url = Url::parse(url).map_err(|_| anyhow!(FORMS))?;
        let mut redis = Self(BufReader::new(open(&url)?));
        // redis-cli takes a single word before the `@` for the password.
        let given = [url.username(), url.password().unwrap_or_default()];
        let login = given.into_iter().filter(|word| !word.is_empty());
        let login: Vec<Vec<u8>> = login.map(|word| percent_decode_str(word).collect()).collect();
        if !login.is_empty() {
            let answer = redis.exchange(&[&[b"AUTH".to_vec()], &login[..]].concat());
            answer.context("can't log in")?;
        }
        Ok(redis)
    }

    /// Sends a command, and returns its answer.
    pub(super) fn ask(&mut self, words: &[&str]) -> anyhow::Result<String> {
        self.exchange(words).with_context(|| format!("`{}` has failed", words.join(" ")))
    }

    fn exchange(&mut self, words: &[impl AsRef<[u8]>]) -> anyhow::Result<String> {
        let mut request = BytesMut::new();
        Resp::Array(words.iter().map(Resp::bulk).collect()).write(RespVersion::Two, &mut request);
        self.0.get_mut().write_all(&request)?;
        let mut line = Vec::new();
        let read = self.0.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        let read = read.context("no answer came; a server with TLS needs rediss://")?;
        ensure!(read > 0, "the server has closed the connection; one with TLS needs rediss://");
        let line = String::from_utf8_lossy(&line);
        match line.trim_end().split_at_checked(1) {
            Some(("+", status)) => Ok(status.to_owned()),
            Some(("-", error)) if error.starts_with("NOAUTH") => {
                bail!("Redis wants a password: write it as redis://:PASSWORD@HOST")
            }
            Some(("-", error)) => bail!("Redis says: {}", in_line(error)),
            Some(("$", length)) if let Ok(length @ ..=ANSWER_BYTES_MAX) = length.parse() => {
                let mut text = vec![0; length as usize + "\r\n".len()];
                self.0.read_exact(&mut text)?;
                Ok(String::from_utf8_lossy(&text).into_owned())
            }
            _ => bail!("the server doesn't answer as Redis does"),
        }
    }
}

fn open(url: &Url) -> anyhow::Result<Box<dyn TwoWay>> {
    let host = url.host_str().map(|host| host.trim_matches(['[', ']']));
    let port = url.port().unwrap_or(6379);
    match (url.scheme(), host) {
        ("redis", Some(host)) => Ok(Box::new(by_tcp(host, port)?)),
        ("rediss", Some(host)) => {
            let tls =
                ClientConnection::new(trust::client_config()?.into(), host.to_owned().try_into()?)?;
            let mut stream = StreamOwned::new(tls, by_tcp(host, port)?);
            let agreed = stream.conn.complete_io(&mut stream.sock);
            agreed.context(
                "TLS has failed; SSL_CERT_FILE names the file of an authority of your own",
            )?;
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
        _ => bail!(FORMS),
    }
}

fn by_tcp(host: &str, port: u16) -> anyhow::Result<TcpStream> {
    let failed = || format!("can't connect to {host}, port {port}");
    let mut last = anyhow!("the name has no address");
    for address in (host, port).to_socket_addrs().with_context(failed)? {
        match TcpStream::connect_timeout(&address, TIMEOUT) {
            Ok(stream) => {
                stream.set_read_timeout(Some(TIMEOUT))?;
                stream.set_write_timeout(Some(TIMEOUT))?;
                return Ok(stream);
            }
            Err(error) => last = error.into(),
        }
    }
    Err(last.context(failed()))
}
