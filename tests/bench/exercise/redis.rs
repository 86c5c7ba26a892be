//! The Redis part of the PGO workload. On each node, a client writes values, reads them and publishes, with single
//! commands and with pipelines. A subscriber on the other node receives the messages.
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use super::{Node, Result, TEXT, TIMEOUT};

/// The number of commands in a pipeline.
const PIPELINE_DEPTH: usize = 16;
/// The number of distinct keys.
const KEY_COUNT: usize = 2_000;

/// Returns the number of completed commands.
pub(super) fn exercise(nodes: [&Node; 2], rounds: usize) -> Result<usize> {
    let mut commands = 0;
    for (local, remote) in [(nodes[0], nodes[1]), (nodes[1], nodes[0])] {
        let (mut client, mut subscriber) = (connect(local)?, connect(remote)?);
        subscriber.write_all(array(&["SUBSCRIBE", "news"]).as_bytes())?;
        expect_reply(
            &mut subscriber,
            &format!("*3\r\n{}{}:1\r\n", bulk("subscribe"), bulk("news")),
        )?;
        for round in 0..rounds {
            for depth in [1, 1, 1, 1, PIPELINE_DEPTH] {
                let keys =
                    (0..depth).map(|n| format!("key:{}", (round * PIPELINE_DEPTH + n) % KEY_COUNT));
                let keys: Vec<String> = keys.collect();
                let mut call = |command: &dyn Fn(&str) -> String, reply: &str| {
                    client.write_all(
                        keys.iter().map(|key| command(key)).collect::<String>().as_bytes(),
                    )?;
                    commands += depth;
                    expect_reply(&mut client, &reply.repeat(depth))
                };
                call(&|key| array(&["SET", key, TEXT]), "+OK\r\n")?;
                call(&|key| array(&["SET", key, TEXT, "EX", "60"]), "+OK\r\n")?;
                for _ in 0..4 {
                    call(&|key| array(&["GET", key]), &bulk(TEXT))?;
                }
                call(&|_| array(&["PUBLISH", "news", TEXT]), ":1\r\n")?;
                expect_reply(&mut subscriber, &array(&["message", "news", TEXT]).repeat(depth))?;
            }
        }
        subscriber.write_all(array(&["UNSUBSCRIBE", "news"]).as_bytes())?;
        expect_reply(
            &mut subscriber,
            &format!("*3\r\n{}{}:0\r\n", bulk("unsubscribe"), bulk("news")),
        )?;
    }
    Ok(commands)
}

fn connect(node: &Node) -> Result<TcpStream> {
    let socket = TcpStream::connect(node.redis)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket)
}

fn bulk(value: &str) -> String {
    format!("${}\r\n{value}\r\n", value.len())
}

fn array(values: &[&str]) -> String {
    format!("*{}\r\n{}", values.len(), values.iter().map(|value| bulk(value)).collect::<String>())
}

fn expect_reply(socket: &mut TcpStream, expected: &str) -> Result<()> {
    let mut received = vec![0; expected.len()];
    socket.read_exact(&mut received)?;
    match received == expected.as_bytes() {
        true => Ok(()),
        false => Err(format!("unexpected reply: {}", received.escape_ascii()).into()),
    }
}
