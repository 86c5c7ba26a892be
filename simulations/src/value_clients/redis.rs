//! A RESP2 client for a node's Redis port. It never retries a command.
use std::io;
use std::rc::Rc;

use anyhow::{Context as _, bail, ensure};
use bytes::BytesMut;
use futures_util::future::LocalBoxFuture;
use orbweb_redis::resp::{Resp, RespVersion};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};

use crate::harness::setup::REDIS_PASSWORD;

/// A connection over TCP or in memory.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

/// An attempt to connect.
pub(crate) type Dialing = LocalBoxFuture<'static, io::Result<Box<dyn Stream>>>;
/// Connects to the Redis port of the node with this number.
pub(crate) type Dialer = Rc<dyn Fn(usize) -> Dialing>;

/// An authenticated connection.
pub(super) struct RedisClient(BufReader<Box<dyn Stream>>);

impl RedisClient {
    pub(super) async fn connect(dialing: Dialing) -> anyhow::Result<Self> {
        let mut client = Self(BufReader::new(dialing.await?));
        let replies = client.call(&[format!("AUTH {REDIS_PASSWORD}")]).await?;
        ensure!(replies == [Resp::OK], "AUTH got {replies:?}");
        Ok(client)
    }

    /// Sends commands as a pipeline, and returns one reply for each. Spaces separate the arguments of a command. After
    /// an error or a cancellation, the connection must be discarded.
    pub(super) async fn call(&mut self, commands: &[String]) -> anyhow::Result<Vec<Resp>> {
        let mut request = BytesMut::new();
        for command in commands {
            let arguments = command.split(' ').map(Resp::bulk).collect();
            Resp::Array(arguments).write(RespVersion::Two, &mut request);
        }
        self.0.get_mut().write_all(&request).await?;
        self.read_replies(commands.len()).await
    }

    async fn read_replies(&mut self, count: usize) -> anyhow::Result<Vec<Resp>> {
        let mut replies = Vec::new();
        for _ in 0..count {
            replies.push(Box::pin(self.read_reply()).await?);
        }
        Ok(replies)
    }

    /// Strings must not contain line breaks.
    async fn read_reply(&mut self) -> anyhow::Result<Resp> {
        let line = self.read_line().await?;
        Ok(match line.split_at_checked(1) {
            Some(("+", text)) => Resp::Status(text.to_owned().into()),
            Some(("-", text)) => Resp::error(text.to_owned()),
            Some((":", number)) => Resp::Integer(number.parse()?),
            Some(("$", "-1")) => Resp::Nil,
            Some(("$", _)) => Resp::bulk(self.read_line().await?),
            Some(("*", "-1")) => Resp::NilArray,
            Some(("*", count)) => Resp::Array(self.read_replies(count.parse()?).await?),
            _ => bail!("{line:?} isn't RESP2"),
        })
    }

    async fn read_line(&mut self) -> anyhow::Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        Ok(line.strip_suffix("\r\n").context("the connection was closed")?.to_owned())
    }
}
