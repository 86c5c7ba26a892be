//! `orbweb config check` and `orbweb doctor` bind none of the configured addresses and contact no backend. They still
//! detect addresses that would prevent a node from starting.
use std::fs;
use std::os::unix::net::UnixListener;

use anyhow::{Result, ensure};
use tempfile::TempDir;

use crate::processes::clients::redis::Redis;
use crate::processes::harness::{MESH, MockBackends, Node, Process, eventually};
use crate::processes::listeners::LISTENERS;

#[test]
fn check_and_doctor_pass_beside_a_running_node_and_contact_no_backend() -> Result<()> {
    let directory = TempDir::new()?;
    let shared = format!("copies = 1\ndata_dir = {:?}\n", directory.path().join("data"));
    let node = Node::start("", &[&shared, MESH, LISTENERS].concat())?;
    // Only the checked file names the mocks, so every connection to them comes from a check.
    let backends = MockBackends::bind()?;
    let mesh =
        MESH.replace("127.0.0.1:0", &node.logged_address("mesh.listening", "bound")?.to_string());
    let settings = [shared, mesh, bound_addresses(&node)?, backends.settings.clone()].concat();

    run("config check orbweb.toml", &settings)?;
    // Retry, because `doctor` correctly reports a CPU-starved node that responds late.
    let findings = eventually(|| run("doctor --config orbweb.toml", &settings))?;
    assert!(findings.contains("ok     configuration"), "{findings}");
    assert_eq!(backends.contacted(), [""; 0]);
    node.stop()
}

/// A standalone node serves at once, so it would read the outbox at once.
#[test]
fn the_check_of_a_node_without_a_cluster_contacts_no_backend() -> Result<()> {
    let backends = MockBackends::bind()?;
    run("config check orbweb.toml", &[LISTENERS, &backends.settings].concat())?;
    assert_eq!(backends.contacted(), [""; 0]);
    Ok(())
}

#[test]
fn the_check_leaves_unix_sockets_as_they_are() -> Result<()> {
    let directory = TempDir::new()?;
    let [live, stale, absent] = ["live", "stale", "absent"].map(|name| directory.path().join(name));
    let node = Node::start("", &format!("redis.listen = 'unix:{}'", live.display()))?;
    drop(UnixListener::bind(&stale)?);
    for path in [&live, &stale, &absent] {
        run("config check orbweb.toml", &format!("redis.listen = 'unix:{}'", path.display()))?;
    }
    assert_eq!([stale.exists(), absent.exists()], [true, false]);
    assert_eq!(eventually(|| Redis::connect_unix(&live)?.call(&["PING"]))?, ["PONG"]);
    node.stop()
}

#[test]
fn the_check_finds_unusable_unix_socket_paths() -> Result<()> {
    let directory = TempDir::new()?;
    fs::write(directory.path().join("file"), "")?;
    for name in ["file", "file/socket", "missing/socket", &"long".repeat(30)] {
        let settings = format!("redis.listen = 'unix:{}'", directory.path().join(name).display());
        ensure_refused(&settings, "`redis.listen`: cannot serve processes on unix:")?;
    }
    Ok(())
}

#[test]
fn the_check_finds_unusable_tcp_addresses() -> Result<()> {
    // 198.51.100.0/24 is reserved for documentation, so no machine has it.
    let foreign = "this machine doesn't have the address 198.51.100.1";
    let gateway =
        "gatewayworker.listen = '127.0.0.1:8282'\ngatewayworker.secret = '0123456789abcdef'\n";
    for (settings, expected) in [
        ("gatewayworker.listen = '198.51.100.1:8282'".to_owned(), foreign),
        (format!("{gateway}gatewayworker.workers_listen = '198.51.100.1:1236'"), foreign),
        (
            "workerman.channel_listen = '198.51.100.1:2206'\nworkerman.listen_anywhere = true"
                .into(),
            foreign,
        ),
        (
            format!("{gateway}gatewayworker.workers_listen = '0.0.0.0:1236'"),
            "`gatewayworker.workers_advertise` is required",
        ),
        (
            format!("{gateway}redis.listen = 8282"),
            "a different address than `gatewayworker.listen`",
        ),
        (format!("{gateway}redis.listen = 1236"), "than `gatewayworker.workers_listen`"),
        (
            format!("{gateway}admin_listen = '127.0.0.1:8282'"),
            "a different port than `admin_listen`",
        ),
        (format!("{gateway}listen = '127.0.0.1:1236'"), "a different port than `listen`"),
    ] {
        ensure_refused(&settings, expected)?;
    }
    Ok(())
}

#[test]
fn the_check_finds_invalid_outbox_settings() -> Result<()> {
    ensure_refused("outbox.database = 'postgres:///shop'", "the URL has no host")
}

/// The settings for the addresses that a running node has bound.
fn bound_addresses(node: &Node) -> Result<String> {
    let addresses = [
        ("listen", node.address),
        ("admin_listen", node.admin),
        ("redis.listen", node.port("redis")?),
        ("workerman.channel_listen", node.port("channel")?),
        ("workerman.global_data_listen", node.port("global_data")?),
        ("gatewayworker.listen", node.logged_address("gatewayworker.listening", "clients")?),
        (
            "gatewayworker.workers_listen",
            node.logged_address("gatewayworker.listening", "workers")?,
        ),
    ];
    Ok(addresses.map(|(key, address)| format!("{key} = '{address}'\n")).concat())
}

/// Runs a command with these settings in `orbweb.toml`, and returns its output. Fails unless it exits with 0.
fn run(command_line: &str, settings: &str) -> Result<String> {
    let process = Process::spawn(command_line, &Node::config(settings))?;
    let (status, output) = (process.wait()?, process.output()?);
    ensure!(status.success(), "`orbweb {command_line}` exited with {status}: {output}");
    Ok(output)
}

fn ensure_refused(settings: &str, expected: &str) -> Result<()> {
    let outcome = run("config check orbweb.toml", settings);
    let is_refused = outcome.as_ref().is_err_and(|error| error.to_string().contains(expected));
    ensure!(is_refused, "expected {expected:?} for {settings:?}, got {outcome:?}");
    Ok(())
}
