//! Counts the allocations of replicated writes on two whole nodes, from the client's socket to the follower and back.
//! This is a separate test binary, because it has its own allocator. That counts per thread: both nodes run on the
//! test's thread, and the client on another. The nodes' clock nearly stops during a round, so that their timers don't add
//! to the count on a slow machine.
#![expect(clippy::print_stdout, reason = "`--nocapture` shows the counts")]
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use orbweb::node::{Environment, Node};
use orbweb_config::{Config, Layers, ProcessEnv};
use serde_json::json;
use tempfile::TempDir;
use tokio::runtime::LocalRuntime;
use tokio::task::spawn_blocking;
use tokio::time::{advance, interval, pause, sleep, timeout};

/// The operations that a client sends at once. Each has its own key or channel.
const PIPELINE: usize = 128;
/// The round with the fewest allocations counts. Others include the creation of the data, or a timer.
const ROUNDS: usize = 30;
/// The time on the nodes' clock between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// During a round, the nodes' clock advances by one step after this much real time, in case QUIC waits for a timer.
const REAL_TIME_PER_STEP: Duration = Duration::from_millis(100);
/// This many steps are 1 ms each. Then the clock runs at its real speed: on a busy machine, the nodes may have stalled
/// while they started, and wait for seconds before they serve.
const SHORT_STEPS: usize = 10;
/// Longer than anything here takes, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

const SETTINGS: &str = r#"
secret = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="
listen = "127.0.0.1:0"
data_dir = "none"
mesh_listen = "127.0.0.1:0"
gossip_interval = "500ms"
token.hmac_secret = "the secret of tokens that open nothing but this test"
client = { shards = 1, channels_max = 200, commands_per_second = 100000, ping_interval = "10m" }
channels = { allow_subscribe = true, allow_publish = true, history_size = 10, history_ttl = "1h" }
"#;

struct TwoNodes {
    _nodes: [Node; 2],
    runtime: LocalRuntime,
    directory: TempDir,
    /// The first node's address for clients.
    address: SocketAddr,
}

impl TwoNodes {
    fn start() -> Result<Self> {
        let (runtime, directory) =
            (orbweb_runtime::linger::runtime(Duration::ZERO)?, TempDir::new()?);
        let start_node = async |settings: String| {
            let file = directory.path().join("orbweb.toml");
            std::fs::write(&file, format!("{SETTINGS}{settings}"))?;
            let config =
                Config::load(&Layers { file: Some(file), flags: vec![] }, &ProcessEnv::default())?;
            let environment = Environment::bind(&config)?;
            let addresses = (
                environment.local_address,
                environment.mesh.as_ref().context("no mesh")?.advertise,
            );
            anyhow::Ok((Node::start(config, environment).await?, addresses))
        };
        let start_both = async {
            let redis = directory.path().join("redis");
            let (first, (address, seed)) =
                start_node(format!("name = 'n1'\nredis.listen = 'unix:{}'", redis.display()))
                    .await?;
            let (second, _) = start_node(format!("name = 'n2'\njoin = ['{seed}']")).await?;
            let mut poll = interval(Duration::from_millis(20));
            for node in [&second, &first] {
                while node.context().ready().await.is_err() || node.owned_slots().is_empty() {
                    poll.tick().await;
                }
            }
            anyhow::Ok(([first, second], address))
        };
        let (_nodes, address) =
            runtime.block_on(async { timeout(TIMEOUT, start_both).await })??;
        runtime.block_on(async { pause() });
        Ok(Self { _nodes, runtime, directory, address })
    }

    /// Runs the nodes while a client works on another thread.
    fn serve<T: Send + 'static>(
        &self,
        client: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.runtime.block_on(async {
            // While a blocking task runs, tokio doesn't advance a paused clock by itself.
            let mut client = spawn_blocking(client);
            let mut short_steps = std::iter::repeat_n(Duration::from_millis(1), SHORT_STEPS);
            loop {
                tokio::select! {
                    result = &mut client => return result?,
                    _ = spawn_blocking(|| std::thread::sleep(REAL_TIME_PER_STEP)) => {
                        advance(short_steps.next().unwrap_or(REAL_TIME_PER_STEP)).await;
                    }
                }
            }
        })
    }

    /// The allocations of both nodes for each operation of a `round`.
    fn count(&self, round: impl FnMut() -> Result<()> + Send + 'static) -> Result<f64> {
        let (mut next, mut fewest) = (Ok(round), u64::MAX);
        for _ in 0..ROUNDS {
            self.runtime.block_on(async { sleep(ROUND_INTERVAL).await });
            let (mut round, mut result) = (next?, None);
            let counted = allocation_counter::measure(|| {
                result = Some(self.serve(move || round().map(|()| round)))
            });
            (next, fewest) =
                (result.context("the round didn't run")?, fewest.min(counted.count_total));
        }
        next.map(|_| fewest as f64 / PIPELINE as f64)
    }
}

#[test]
fn a_replicated_set_makes_few_allocations() -> Result<()> {
    let nodes = TwoNodes::start()?;
    let mut socket = UnixStream::connect(nodes.directory.path().join("redis"))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    let requests: String =
        (0..PIPELINE).map(|key| format!("SET key:{key} {key:0100}\r\n")).collect();
    let allocations = nodes.count(move || {
        let mut replies = [0; 5 * PIPELINE];
        socket.write_all(requests.as_bytes())?;
        socket.read_exact(&mut replies)?;
        ensure!(replies[..] == b"+OK\r\n".repeat(PIPELINE), "{}", replies.escape_ascii());
        Ok(())
    })?;
    println!("allocations for a SET: {allocations:.1}");
    ensure!((1.0..=16.4).contains(&allocations), "{allocations} allocations");
    Ok(())
}

/// The count includes the delivery to one subscriber.
#[test]
fn a_publication_with_history_makes_few_allocations() -> Result<()> {
    let nodes = TwoNodes::start()?;
    let stream = TcpStream::connect(nodes.address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut socket = nodes.serve(|| {
        let (mut socket, _) = tungstenite::client("ws://localhost/connection/websocket", stream)?;
        let secret = b"the secret of tokens that open nothing but this test";
        let token = orbweb_testing::jwt::hs256(secret, &json!({"sub": "alice"}));
        socket.send(json!({"id": 1, "connect": {"token": token}}).to_string().into())?;
        socket.read()?;
        for n in 0..PIPELINE {
            socket.send(
                json!({"id": 2, "subscribe": {"channel": format!("room{n}")}}).to_string().into(),
            )?;
            socket.read()?;
        }
        Ok(socket)
    })?;
    let command = |n| json!({"id": n + 2, "publish": {"channel": format!("room{n}"), "data": "x".repeat(100)}});
    let allocations = nodes.count(move || {
        (0..PIPELINE).try_for_each(|n| socket.write(command(n).to_string().into()))?;
        socket.flush()?;
        let (mut replies, mut deliveries) = (0, 0);
        while (replies, deliveries) != (PIPELINE, PIPELINE) {
            let text = socket.read()?.into_text()?;
            ensure!(!text.contains("error"), "{text}");
            replies += text.matches(r#""publish":"#).count();
            deliveries += text.matches(r#""pub":"#).count();
        }
        Ok(())
    })?;
    println!("allocations for a publication with history: {allocations:.1}");
    ensure!((1.0..=16.1).contains(&allocations), "{allocations} allocations");
    Ok(())
}
