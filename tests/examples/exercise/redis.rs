//! The part of the exercise for clients of Redis: at each node, one writes values, reads them and publishes, with single
//! commands and with pipelines. A subscriber at the other node hears it.
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use super::{Node, PATIENCE, Result, TEXT};

/// Commands in a pipeline.
const PIPELINE: usize = 16;
/// Different keys.
const KEYS: usize = 2_000;

/// Returns how many commands were answered.
pub(super) fn exercise(nodes: [&Node; 2], rounds: usize) -> Result<usize> {
    let mut commands = 0;
    for (here, there) in [(nodes[0], nodes[1]), (nodes[1], nodes[0])] {
        let (mut client, mut subscriber) = (dial(here)?, dial(there)?);
        subscriber.write_all(array(&["SUBSCRIBE", "news"]).as_bytes())?;
        hear(&mut subscriber, &format!("*3\r\n{}{}:1\r\n", bulk("subscribe"), bulk("news")))?;
        for round in 0..rounds {
            for at_once in [1, 1, 1, 1, PIPELINE] {
                let keys = (0..at_once).map(|n| format!("key:{}", (round * PIPELINE + n) % KEYS));
                let keys: Vec<String> = keys.collect();
                let mut call = |command: &dyn Fn(&str) -> String, answer: &str| {
                    client.write_all(
                        keys.iter().map(|key| command(key)).collect::<String>().as_bytes(),
                    )?;
                    commands += at_once;
                    hear(&mut client, &answer.repeat(at_once))
                };
                call(&|key| array(&["SET", key, TEXT]), "+OK\r\n")?;
                call(&|key| array(&["SET", key, TEXT, "EX", "60"]), "+OK\r\n")?;
                for _ in 0..4 {
                    call(&|key| array(&["GET", key]), &bulk(TEXT))?;
                }
                call(&|_| array(&["PUBLISH", "news", TEXT]), ":1\r\n")?;
                hear(&mut subscriber, &array(&["message", "news", TEXT]).repeat(at_once))?;
            }
        }
        subscriber.write_all(array(&["UNSUBSCRIBE", "news"]).as_bytes())?;
        hear(&mut subscriber, &format!("*3\r\n{}{}:0\r\n", bulk("unsubscribe"), bulk("news")))?;
    }
    Ok(commands)
}

fn dial(node: &Node) -> Result<TcpStream> {
    let socket = TcpStream::connect(node.redis)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    Ok(socket)
}

fn bulk(word: &str) -> String {
    format!("${}\r\n{word}\r\n", word.len())
}

fn array(words: &[&str]) -> String {
    format!("*{}\r\n{}", words.len(), words.iter().map(|word| bulk(word)).collect::<String>())
}

fn hear(socket: &mut TcpStream, expected: &str) -> Result<()> {
    let mut heard = vec![0; expected.len()];
    socket.read_exact(&mut heard)?;
    match heard == expected.as_bytes() {
        true => Ok(()),
        false => Err(format!("a node said {}", heard.escape_ascii()).into()),
    }
}
