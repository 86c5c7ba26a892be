//! A node opens the data directories and the backup that released binaries wrote. The fixtures never change.
//!
//! Each release ran as one node with [`SETTINGS`], stored what the checks below expect, and got SIGTERM. All TTLs were
//! 7 days. They don't run while a cluster is down, and `--pause-ttl` stops them in the backup.
//!
//! Release 0.5 ran as three nodes, which also had [`CLUSTER`]. Database 0 was converted from sharded to whole
//! before the last writes, and all nodes were killed at once.
//!
//! So did release 0.6, whose nodes were also killed and restarted before the last writes. It stored a Redis stream and a
//! revocation, too. Its values age by the wall clock, so their TTLs and that of the revocation were 100 years.
//!
//! Release 0.7 did the same, and added a GlobalData variable, a stored subscription, and patches of a large string.
use std::fs;
use std::net::TcpStream;
use std::ops::RangeInclusive;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::processes::clients::redis::Redis;
use crate::processes::clients::websocket::WebSocket;
use crate::processes::clients::workerman::{Workerman, string};
use crate::processes::clients::{centrifuge, http};
use crate::processes::harness::{API_KEY, Node, Process, cluster_with, eventually};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");
const SETTINGS: &str = r#"
slots = 16
redis.listen = 0
workerman.channel_listen = 0
workerman.global_data_listen = 0
session.ttl = "7days"
inbox.history_size = 10
inbox.history_ttl = "7days"
namespaces.news.history_size = 10
namespaces.news.history_ttl = "7days"
"#;
const CLUSTER: &str = r#"
partition = "majority"
bootstrap_expect = 3
data_sync = "0s"
values.sharded = ["*"]
"#;
const DAY_S: u64 = 86_400;
/// What may be left of the TTLs of values, in seconds.
const WEEK: RangeInclusive<u64> = 6 * DAY_S..=7 * DAY_S;
const CENTURY: RangeInclusive<u64> = 50 * 365 * DAY_S..=100 * 365 * DAY_S;

#[test]
fn a_data_dir_of_release_0_3_opens() -> Result<()> {
    with_data_dir("data-0.3", |node| {
        check_streams_and_users(node)?;
        check_strings(node, &WEEK)?;
        check_jobs(node)?;
        check_replies(node, &[("DBSIZE", "4")])
    })
}

#[test]
fn a_data_dir_of_release_0_4_opens() -> Result<()> {
    with_data_dir("data-0.4", |node| check_all_types(node, &WEEK))
}

/// No key is read before the conversion, so that of release 0.3 also finds a key outside its group.
#[test]
fn the_keys_of_releases_without_layouts_are_sharded_until_they_are_converted() -> Result<()> {
    with_data_dir("data-0.3", |node| {
        make_whole(node)?;
        check_strings(node, &WEEK)
    })?;
    with_data_dir("data-0.4", |node| {
        make_whole(node)?;
        check_all_types(node, &WEEK)
    })
}

fn make_whole(node: &Node) -> Result<()> {
    let layout = || http::api(node.admin, "layout", &json!({}));
    let inherited = layout()?;
    ensure!(inherited["sharded"] == json!(["*"]), "the layout is {inherited}");

    http::api(node.admin, "layout_change", &json!({"sharded": []}))?;
    eventually(|| {
        let layout = layout()?;
        ensure!(layout == json!({"sharded": [], "groups": []}), "the layout is {layout}");
        Ok(())
    })
}

#[test]
fn data_dirs_of_release_0_5_open_with_their_membership_and_layout() -> Result<()> {
    with_two_of_three("data-0.5", |node| check_all_types(node, &WEEK))
}

#[test]
fn data_dirs_of_release_0_6_open_with_their_redis_streams_and_revocations() -> Result<()> {
    with_two_of_three("data-0.6", check_data_of_0_6)
}

#[test]
fn data_dirs_of_release_0_7_open_with_their_patched_strings() -> Result<()> {
    with_two_of_three("data-0.7", check_data_of_0_7)
}

/// Two nodes are fewer than `bootstrap_expect`, so they serve only because their disks have the membership.
fn with_two_of_three(name: &str, check: fn(&Node) -> Result<()>) -> Result<()> {
    let directories =
        [copy_data_dir(&format!("{name}/n1"))?, copy_data_dir(&format!("{name}/n2"))?];
    let [node, other] = cluster_with(|number| {
        let path = directories[number - 1].path();
        format!("{SETTINGS}{CLUSTER}data_wait = \"1s\"\ndata_dir = {path:?}")
    })?;
    check(&node)?;
    check_converted_layout(&node)?;

    for output in [node.process.output()?, other.process.output()?] {
        ensure!(!output.contains("data.damaged"), "a node has found damage: {output}");
    }
    Ok(())
}

fn check_converted_layout(node: &Node) -> Result<()> {
    let layout = http::api(node.admin, "layout", &json!({}))?;
    let sharded: Value = (1..16).map(|database| database.to_string()).collect();
    ensure!(layout == json!({"sharded": sharded, "groups": []}), "the layout is {layout}");
    Ok(())
}

#[test]
fn a_backup_of_release_0_4_is_restored() -> Result<()> {
    with_backup("backup-0.4.orbweb", |node| check_all_types(node, &WEEK))
}

#[test]
fn a_backup_of_release_0_5_is_restored() -> Result<()> {
    with_backup("backup-0.5.orbweb", |node| check_all_types(node, &WEEK))
}

#[test]
fn a_backup_of_release_0_6_is_restored_with_its_layout() -> Result<()> {
    with_backup("backup-0.6.orbweb", |node| {
        check_data_of_0_6(node)?;
        check_converted_layout(node)
    })
}

#[test]
fn a_backup_of_release_0_7_is_restored() -> Result<()> {
    with_backup("backup-0.7.orbweb", |node| {
        check_data_of_0_7(node)?;
        check_converted_layout(node)
    })
}

fn with_backup(name: &str, check: fn(&Node) -> Result<()>) -> Result<()> {
    let node = Node::start("", SETTINGS)?;
    // The command line is split at spaces, which the checkout's path may have.
    let directory = TempDir::new()?;
    let file = directory.path().join("backup");
    fs::copy(format!("{FIXTURES}/{name}"), &file)?;
    let target = format!("--node http://{} --api-key {API_KEY}", node.admin);
    let restore = Process::spawn(&format!("restore {} --pause-ttl {target}", file.display()), "")?;
    ensure!(restore.wait()?.success(), "the restore failed: {}", restore.output()?);
    check(&node)?;
    node.stop()
}

fn copy_data_dir(name: &str) -> Result<TempDir> {
    let directory = TempDir::new()?;
    for file in fs::read_dir(format!("{FIXTURES}/golden/{name}"))? {
        let file = file?;
        fs::copy(file.path(), directory.path().join(file.file_name()))?;
    }
    Ok(directory)
}

/// Starts a node on a copy of a golden directory.
fn with_data_dir(name: &str, check: fn(&Node) -> Result<()>) -> Result<()> {
    let directory = copy_data_dir(name)?;
    let node = Node::start("", &format!("{SETTINGS}data_dir = {:?}", directory.path()))?;
    check(&node)?;
    node.stop()
}

fn check_data_of_0_7(node: &Node) -> Result<()> {
    check_data_of_0_6(node)?;
    check_patched_string(node)?;

    let mut process = Workerman::connect(node.port("global_data")?)?;
    process.send(&[("cmd", &string("get")), ("key", &string("variable"))])?;
    let variable = process.receive()?;
    ensure!(variable == "i:7;", "the variable is {variable}");

    let mut socket = WebSocket::connect(node.address, "/connection/websocket")?;
    let connected = centrifuge::call(&mut socket, "connect", &centrifuge::login("alice"))?;
    ensure!(connected["subs"].get("news:2").is_some(), "alice has got {connected}");
    Ok(())
}

/// 65,536 dots, after `SETRANGE`, `BITFIELD` and `APPEND`.
fn check_patched_string(node: &Node) -> Result<()> {
    let mut redis = redis(node)?;
    redis.call(&["SELECT", "1"])?;
    let patched = redis.call(&["GET", "patched"])?.concat();
    let expected = format!(".set.B{}end", ".".repeat(65_530));
    ensure!(patched == expected, "without its dots, the string is {}", patched.replace('.', ""));
    Ok(())
}

fn check_data_of_0_6(node: &Node) -> Result<()> {
    check_all_types(node, &CENTURY)?;
    check_redis_stream(node)?;

    centrifuge::connect(node.address, &centrifuge::login("alice"))?;
    let refusal = centrifuge::connect(node.address, &centrifuge::login("mallory")).err();
    let refusal = format!("{refusal:?}");
    ensure!(refusal.contains("3500"), "a revoked token has got {refusal}");
    Ok(())
}

/// The first entry was trimmed. The last one was deleted, and its id stays used.
fn check_redis_stream(node: &Node) -> Result<()> {
    let mut redis = redis(node)?;
    redis.call(&["SELECT", "1"])?;
    let entries = redis.call(&["XRANGE", "stream", "-", "+"])?.join(" ");
    ensure!(entries == "2-1 a 1 3-1 a 2 b 3", "the stream has {entries:?}");

    let next = redis.call(&["XADD", "stream", "4-*", "a", "4"])?;
    ensure!(next == ["4-2"], "the next entry has got the id {next:?}");
    Ok(())
}

fn check_all_types(node: &Node, ttl_s: &RangeInclusive<u64>) -> Result<()> {
    check_streams_and_users(node)?;
    check_strings(node, ttl_s)?;
    check_jobs(node)?;
    check_ttl(node, "hash", ttl_s)?;
    check_replies(
        node,
        &[
            ("HLEN hash", "2"),
            ("HMGET hash a b removed", "1 2"),
            ("SCARD set", "2"),
            ("SMISMEMBER set a b removed", "1 1 0"),
            ("LRANGE list 0 -1", "a b c"),
            ("ZRANGE zset 0 -1 WITHSCORES", "b -1 a 2.5"),
            ("LRANGE app_queues:list 0 -1", "first second"),
            ("DBSIZE", "9"),
        ],
    )
}

fn check_streams_and_users(node: &Node) -> Result<()> {
    for (channel, expected) in
        [("news:1", json!(["first", "second"])), ("#alice", json!(["hello"]))]
    {
        let history = http::api(node.admin, "history", &json!({"channel": channel, "limit": 10}))?;
        let publications = history["publications"].as_array().into_iter().flatten();
        let data: Value = publications.map(|publication| publication["data"].clone()).collect();
        ensure!(data == expected, "{channel} has {history}");
    }
    let session = http::api(node.admin, "session_get", &json!({"user": "alice"}))?;
    ensure!(session["attributes"] == json!({"theme": "dark"}), "alice has {session}");
    Ok(())
}

/// `app_queues:string` belongs to a key group. Release 0.3 stored it outside of it.
fn check_strings(node: &Node, ttl_s: &RangeInclusive<u64>) -> Result<()> {
    check_ttl(node, "expiring", ttl_s)?;
    check_replies(
        node,
        &[
            ("MGET string counter expiring app_queues:string", "text-appended 42 soon grouped"),
            ("TTL string", "-1"),
            ("EXISTS deleted", "0"),
        ],
    )?;
    let mut redis = redis(node)?;
    redis.call(&["SELECT", "1"])?;
    ensure!(redis.call(&["GET", "string"])? == ["other"], "database 1 has lost its key");
    Ok(())
}

fn check_jobs(node: &Node) -> Result<()> {
    let mut worker = Workerman::connect(node.port("channel")?)?;
    let queues = format!("a:1:{{i:0;{}}}", string("mail"));
    worker.send(&[("type", &string("watch")), ("channels", &queues)])?;
    for expected in ["first", "second"] {
        worker.send(&[("type", &string("reserve"))])?;
        let job = worker.receive()?;
        ensure!(job.contains(&string(expected)), "expected the job {expected}, got {job}");
    }
    Ok(())
}

fn check_ttl(node: &Node, key: &str, expected_s: &RangeInclusive<u64>) -> Result<()> {
    let ttl: u64 = redis(node)?.call(&["TTL", key])?.concat().parse()?;
    ensure!(expected_s.contains(&ttl), "{key} expires in {ttl} s");
    Ok(())
}

/// Each pair is a Redis command and its reply, with spaces between the words.
fn check_replies(node: &Node, expected: &[(&str, &str)]) -> Result<()> {
    let mut redis = redis(node)?;
    for (command, expected) in expected {
        let reply = redis.call(&command.split(' ').collect::<Vec<_>>())?.join(" ");
        ensure!(reply == *expected, "`{command}` returned {reply:?}, not {expected:?}");
    }
    Ok(())
}

fn redis(node: &Node) -> Result<Redis<TcpStream>> {
    Redis::connect(node.port("redis")?)
}
