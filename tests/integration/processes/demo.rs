//! `orbweb demo`, the first command of the README.
use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde_json::json;

use crate::processes::clients::{centrifuge, http};
use crate::processes::harness::{Process, eventually};

#[test]
fn the_demo_passes_a_message_between_two_nodes() -> Result<()> {
    // The demo picks its own ports and has its own startup timeout. On a busy machine, either can make it fail.
    let (demo, [first, second]) = eventually(|| {
        // `--for` stops the demo even if the test process is killed.
        let demo = Process::spawn("demo --for 10m", "")?;
        let addresses = [page_address(&demo, "demo-1")?, page_address(&demo, "demo-2")?];
        Ok((demo, addresses))
    })?;
    assert_ne!(first, second);

    let page = eventually(|| Ok(http::get(first, "/demo")?.text()?))?;
    assert!(page.contains("/connection/websocket"), "the chat page has no client");
    let data = json!({ "text": "hello" });
    let received = eventually(|| {
        let mut alice = centrifuge::connect(first, &json!({ "data": { "user": "alice" } }))?;
        let mut bob = centrifuge::connect(second, &json!({ "data": { "user": "bob" } }))?;
        centrifuge::relay([&mut alice, &mut bob], "chat:lobby", &data)
    })?;
    assert_eq!(received, data);

    let status = demo.stop_with(Signal::INT)?;
    ensure!(status.success(), "after Ctrl-C, the demo exited with {status}");
    Ok(())
}

/// The address in the line `NAME  http://ADDRESS/demo`.
fn page_address(demo: &Process, name: &str) -> Result<SocketAddr> {
    let line = demo.wait_for_line(&format!("{name}  http://"))?;
    let address = line.split('/').nth(2).with_context(|| format!("no URL in {line:?}"))?;
    Ok(address.parse()?)
}
