//! Phones stay connected to their rooms, which are stored subscriptions, while both replicas of some records and streams
//! are away. They are cut off, or lose power and return with their disks.
//!
//! I9: no phone gets a message again. I23: none is taken out of a room, unless the backend does that meanwhile.
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rand::Rng as _;
use serde_json::{Value, json};
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::logins::visitor::Visitor;
use crate::checkers::ephemeral::Protocol;
use crate::harness::client::replies::Reply;
use crate::harness::conditions::Direction;
use crate::harness::http;
use crate::harness::setup::inbox;
use crate::harness::websocket::Frame;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

const USER: &str = "commuter";
/// With so many, some room has the same replicas as the user's record.
const ROOMS: usize = 48;
/// These rooms get a message during the outage.
const BUSY_ROOMS: Range<usize> = 24..ROOMS;
/// The backend takes the user out of this room during the outage.
const CLOSED_ROOM: usize = 0;
/// The time for a delivery, or for the repair of one.
const SETTLE_TIME: Duration = Duration::from_secs(6);

/// The pushes that the phone has got in one room.
#[derive(Default, Debug)]
struct Room {
    messages: Vec<u64>,
    unsubscribes: usize,
}

type Rooms = Rc<RefCell<BTreeMap<String, Room>>>;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let away: [usize; 2] = cluster.owner_and_successor_of(inbox(USER).as_str()).await?.into();
    let node = cluster.running().into_iter().find(|it| !away.contains(it)).context("five nodes")?;

    let rooms = connect_phone(cluster, node).await?;
    for room in 0..ROOMS {
        call(cluster, node, "subscribe", json!({ "user": USER, "channel": channel(room) })).await?;
    }
    publish(cluster, node, 0..ROOMS, 1).await?;

    let loses_power = cluster.setup.data_dir.is_some();
    match loses_power {
        true => away.iter().try_for_each(|it| cluster.kill(*it))?,
        false => cluster.partition(&away, Direction::Both),
    }
    sleep(Duration::from_millis(cluster.rng.random_range(8_000..=25_000))).await;
    let closed = json!({ "user": USER, "channel": channel(CLOSED_ROOM) });
    call(cluster, node, "unsubscribe", closed).await?;
    publish(cluster, node, BUSY_ROOMS, 2).await?;

    cluster.heal();
    for node in away.into_iter().filter(|_| loses_power) {
        cluster.start_node(node, true).await?;
    }
    cluster.quiesce().await?;
    publish(cluster, node, 0..ROOMS, 3).await?;
    check(&rooms.borrow())
}

fn channel(room: usize) -> String {
    format!("chat:quiet{room}")
}

/// Connects the user, and records what arrives from then on.
async fn connect_phone(cluster: &Cluster, node: usize) -> anyhow::Result<Rooms> {
    let visitor = Visitor::new(cluster, node, Protocol::Centrifuge, USER.to_owned());
    let mut connection = visitor.log_in().await.context("the phone can't connect")?;

    let rooms = Rooms::default();
    let recorded = rooms.clone();
    spawn_local(async move {
        while let Frame::Text(text) = connection.read().await {
            for line in text.lines() {
                let Ok(Reply { push: Some(push), .. }) = serde_json::from_str(line) else {
                    connection.send("{}".to_owned()).await.ok();
                    continue;
                };

                let mut rooms = recorded.borrow_mut();
                let room = rooms.entry(push.channel).or_default();
                room.messages.extend(push.publication.map(|it| it.data.number()));
                room.unsubscribes += usize::from(push.unsubscribe.is_some());
            }
        }
    });
    Ok(rooms)
}

async fn publish(
    cluster: &Cluster,
    node: usize,
    rooms: Range<usize>,
    number: u64,
) -> anyhow::Result<()> {
    let channels = Vec::from_iter(rooms.map(channel));
    call(cluster, node, "broadcast", json!({ "channels": channels, "data": number })).await?;
    sleep(SETTLE_TIME).await;
    Ok(())
}

async fn call(cluster: &Cluster, node: usize, method: &str, params: Value) -> anyhow::Result<()> {
    let path = format!("/api/{method}");
    let response = http::post(&cluster.endpoints, node, &path, &params.to_string()).await?;
    ensure!(!response.contains("\"error\""), "I8: {method} has failed: {response}");
    Ok(())
}

fn check(rooms: &BTreeMap<String, Room>) -> anyhow::Result<()> {
    for (name, Room { messages, .. }) in rooms {
        ensure!(
            messages.is_sorted_by(|a, b| a < b),
            "I9: the phone saw a message of {name} twice: {messages:?}"
        );
    }

    for number in 0..ROOMS {
        let name = channel(number);
        let room = rooms.get(&name).with_context(|| format!("I23: the phone isn't in {name}"))?;
        let expected: (&[u64], _) = match number {
            CLOSED_ROOM => (&[1], 1),
            _ if BUSY_ROOMS.contains(&number) => (&[1, 2, 3], 0),
            _ => (&[1, 3], 0),
        };
        ensure!(
            (&room.messages[..], room.unsubscribes) == expected,
            "I23: the phone's {name} ends as {room:?}"
        );
    }
    Ok(())
}
