//! Clients that resume get their positions, and the events that they have missed.
use super::*;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::removal::{Alias, Removal};

const POSITION: &str = "pusher_internal:position";
const GAP: &str = "pusher:gap";

/// A client that has sent a subscription with the field `resume`.
struct Page {
    client: Client,
    socket_id: String,
}

impl Page {
    async fn open(harness: &Harness, channel: &str, resume: Value) -> Self {
        let (client, socket_id) = connect(harness).await;
        let member = channel.starts_with("presence-").then_some(r#"{"user_id":"ann"}"#);
        let signed = member.map(|member| format!(":{member}")).unwrap_or_default();
        let auth = auth_for(&format!("{socket_id}:{channel}{signed}"));
        let data =
            json!({ "channel": channel, "auth": auth, "channel_data": member, "resume": resume });
        client.send(json!({ "event": "pusher:subscribe", "data": data })).await;
        Self { client, socket_id }
    }

    /// Subscribes for the first time, and returns the position.
    async fn first(harness: &Harness, channel: &str) -> (Self, Value) {
        let mut page = Self::open(harness, channel, json!({})).await;
        loop {
            if let (name, position) = next_event(&mut page.client).await
                && name == POSITION
            {
                return (page, position);
            }
        }
    }

    /// All further messages, each as a short text.
    async fn received(&mut self) -> Vec<String> {
        let mut received = Vec::new();
        let quiet = Duration::from_secs(1);
        while let Ok((name, data)) = tokio::time::timeout(quiet, next_event(&mut self.client)).await
        {
            received.push(match &*name {
                POSITION if data["epoch"].is_string() => format!("at {}", data["offset"]),
                POSITION if data["next"].is_u64() => format!("next {}", data["next"]),
                POSITION => format!("skipped {}", data["offset"]),
                SUBSCRIBED => "subscribed".to_owned(),
                "message" => data.to_string(),
                _ => name,
            });
        }
        received
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_gets_what_it_has_missed_once_and_in_order() {
    run(pusher_config(), async |harness| {
        for name in ["news", "private-a", "private-encrypted-a", "presence-a"] {
            let channel = format!("app:{name}");
            harness.core.publish(&channel, "1", true);
            let (_, position) = Page::first(&harness, name).await;
            harness.core.publish(&channel, "2", true);
            harness.core.publish(&channel, "0", false);
            harness.core.publish(&channel, "3", true);

            let mut page = Page::open(&harness, name, json!({ "last_seen": position })).await;
            let missed = ["subscribed", "at 1", "next 2", "2", "next 3", "3"];
            assert_eq!(page.received().await, missed, "{name}");
            harness.core.publish(&channel, "4", true);
            harness.core.publish(&channel, "0", false);
            assert_eq!(page.received().await, ["next 4", "4", "0"], "{name}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn other_subscribers_of_the_channel_get_no_positions() {
    run(pusher_config(), async |harness| {
        let (mut page, _) = Page::first(&harness, "news").await;
        let (mut plain, socket_id) = connect(&harness).await;
        subscribe(&mut plain, &socket_id, "news", None).await;

        harness.core.publish("app:news", "1", true);
        harness.core.bump_epoch("app:news");
        harness.core.publish("app:news", "2", true);
        assert_eq!(page.received().await, ["next 1", "1", "at 1", "next 2", "2"]);
        for data in ["1", "2"] {
            let event = format!(r#"{{"event":"message","channel":"news","data":"{data}"}}"#);
            assert_eq!(plain.frame_text().await, event);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_page_learns_of_a_gap_that_the_history_does_not_cover() {
    run(pusher_config(), async |harness| {
        let (_, position) = Page::first(&harness, "news").await;
        harness.core.publish("app:news", "1", true);
        harness.core.publish("app:news", "2", true);
        harness.core.expire("app:news", 1);

        for last_seen in [position, json!({})] {
            let mut page = Page::open(&harness, "news", json!({ "last_seen": last_seen })).await;
            assert_eq!(page.received().await, ["subscribed", GAP, "at 2"]);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_position_opens_no_history_without_a_signature_or_without_recovery() {
    let mut config = pusher_config();
    config.channels.namespaces.get_mut("app").expect("a namespace").recovery = false;
    run(config, async |harness| {
        // Cache channels have positions in any namespace.
        let (_, position) = Page::first(&harness, "cache-a").await;
        let resume = json!({ "last_seen": position });
        harness.core.publish("app:private-a", "1", true);

        let mut page = Page::open(&harness, "private-a", resume.clone()).await;
        assert_eq!(page.received().await, ["subscribed", GAP]);
        let unsigned = json!({ "channel": "private-cache-a", "resume": resume });
        page.client.send(json!({ "event": "pusher:subscribe", "data": unsigned })).await;
        assert_eq!(page.received().await, ["pusher:subscription_error"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn events_that_exclude_an_earlier_connection_only_advance_the_position() {
    run(pusher_config(), async |harness| {
        let (mut first, position) = Page::first(&harness, "news").await;
        harness.core.publish_tagged("app:news", "1", "except", &first.socket_id);
        assert_eq!(first.received().await, ["skipped 1"]);
        harness.core.publish_tagged("app:news", "2", "except", "1.1");

        let resume = json!({ "last_seen": position, "socket_ids": [first.socket_id] });
        let mut page = Page::open(&harness, "news", resume).await;
        assert_eq!(page.received().await, ["subscribed", "at 0", "skipped 1", "next 2", "2"]);
        harness.core.publish_tagged("app:news", "3", "except", &first.socket_id);
        assert_eq!(page.received().await, ["skipped 3"]);

        let too_many = json!({ "socket_ids": vec!["1.1"; 17] });
        let mut page = Page::open(&harness, "news", too_many).await;
        assert_eq!(page.received().await, ["pusher:subscription_error"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_page_gets_the_last_event_of_a_cache_channel_unless_it_has_it() {
    run(pusher_config(), async |harness| {
        let (_, start) = Page::first(&harness, "cache-a").await;
        harness.core.publish("app:cache-a", "1", true);
        harness.core.publish("app:cache-a", "2", true);

        let mut page = Page::open(&harness, "cache-a", json!({ "last_seen": start })).await;
        assert_eq!(page.received().await, ["subscribed", "at 1", "next 2", "2"]);
        let end = json!({ "epoch": start["epoch"], "offset": 2 });
        let mut page = Page::open(&harness, "cache-a", json!({ "last_seen": end })).await;
        assert_eq!(page.received().await, ["subscribed", "at 2"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_new_member_gets_no_earlier_event_unless_clients_may_read_the_history() {
    for allow_history in [false, true] {
        let mut config = pusher_config();
        config.channels.namespaces.get_mut("app").expect("a namespace").allow_history =
            allow_history;
        run(config, async |harness| {
            let (_, other_channel) = Page::first(&harness, "private-b").await;
            harness.core.publish("app:private-a", "1", true);
            let (_, position) = Page::first(&harness, "private-a").await;

            let ticket = position["epoch"].as_str().expect("a ticket");
            let (epoch, _) = ticket.split_once('~').expect("an epoch");
            let altered = ticket.replacen("~1~", "~0~", 1);
            assert_ne!(altered, ticket);
            for epoch in
                [json!(ticket), json!(epoch), json!(altered), other_channel["epoch"].clone()]
            {
                let resume = json!({ "last_seen": { "epoch": epoch, "offset": 0 } });
                let received = Page::open(&harness, "private-a", resume).await.received().await;
                match allow_history {
                    true => assert_eq!(received, ["subscribed", "at 0", "next 1", "1"], "{epoch}"),
                    false => assert_eq!(received, ["subscribed", GAP, "at 1"], "{epoch}"),
                }
            }
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_resumes_from_the_position_that_it_got_with_a_new_epoch() {
    run(pusher_config(), async |harness| {
        let (mut first, _) = Page::first(&harness, "private-a").await;
        harness.core.bump_epoch("app:private-a");
        harness.core.publish("app:private-a", "1", true);
        let (_, position) = next_event(&mut first.client).await;

        let mut page = Page::open(&harness, "private-a", json!({ "last_seen": position })).await;
        assert_eq!(page.received().await, ["subscribed", "at 0", "next 1", "1"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_page_that_was_removed_since_its_subscription_gets_a_gap() {
    let private = Channel::parse("app:private-a").expect("a channel");
    for (name, subject, time_ms, is_removed) in [
        ("presence-a", Alias::user("u-ann"), u64::MAX, true),
        ("presence-a", Alias::user("u-ann"), 1, false),
        ("presence-a", Alias::user("u-bo"), u64::MAX, false),
        ("private-a", Alias::unidentified_in(&private), u64::MAX, true),
        ("private-a", Alias::unidentified("app:"), u64::MAX, true),
        ("presence-a", Alias::unidentified("app:"), u64::MAX, false),
    ] {
        run(pusher_config(), async |harness| {
            let (_, position) = Page::first(&harness, name).await;
            let entry = Removal { subject, channel: None, time_ms }.to_message();
            let entry = String::from_utf8(entry.data.to_vec()).expect("text");
            harness.core.publish(subject.log().as_str(), entry.leak(), true);
            harness.core.publish(&format!("app:{name}"), "1", true);

            let mut page = Page::open(&harness, name, json!({ "last_seen": position })).await;
            match is_removed {
                true => assert_eq!(page.received().await, ["subscribed", GAP, "at 1"]),
                false => assert_eq!(page.received().await, ["subscribed", "at 0", "next 1", "1"]),
            }
        })
        .await;
    }
}

/// Opens a page whose subscription has started, but whose member list hasn't arrived.
async fn waiting_for_members(harness: &Harness) -> Page {
    let wait_for_request = async || {
        while harness.core.stalled_count() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    harness.core.stall("app:presence-a");
    let page = Page::open(harness, "presence-a", json!({})).await;
    wait_for_request().await;

    harness.core.resume();
    harness.core.stall("app:presence-a");
    wait_for_request().await;
    page
}

#[tokio::test(start_paused = true)]
async fn a_member_gets_what_is_published_while_it_waits_for_the_member_list() {
    run(pusher_config(), async |harness| {
        let mut page = waiting_for_members(&harness).await;
        harness.core.publish("app:presence-a", "1", true);
        harness.core.publish("app:presence-a", "2", true);
        harness.core.resume();
        assert_eq!(page.received().await, ["subscribed", "at 0", "next 1", "1", "next 2", "2"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_member_reconnects_if_the_epoch_changes_while_it_waits_for_the_member_list() {
    run(pusher_config(), async |harness| {
        let mut page = waiting_for_members(&harness).await;
        harness.core.bump_epoch("app:presence-a");
        harness.core.publish("app:presence-a", "1", true);
        assert_eq!(page.client.closed().await, 3010);
    })
    .await;
}
