//! The backend takes clients out of signed channels, and nobody gets in without its application.
use super::*;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::peer::{ConnectionAction, ConnectionSelector};
use orbweb_protocol::removal::Alias;

const RECONNECT: u16 = 4200;

/// Runs a command of the server API on the connections with this alias, and counts them.
async fn control(harness: &Harness, Alias(alias): Alias, action: ConnectionAction) -> usize {
    let selection = ConnectionSelector { session: Some(alias), ..ConnectionSelector::default() };
    harness.core.control("", selection, action).await.len()
}

fn unsubscribe(channel: &str) -> ConnectionAction {
    ConnectionAction::Unsubscribe(Channel::parse(channel).expect("a channel"))
}

async fn subscriber(harness: &Harness, channel: &str, user: Option<&str>) -> (Client, String) {
    let (mut client, socket_id) = connect(harness).await;
    assert_eq!(subscribe(&mut client, &socket_id, channel, user).await.0, SUBSCRIBED);
    (client, socket_id)
}

async fn assert_undisturbed(client: &mut Client) {
    client.send(json!({ "event": "pusher:ping" })).await;
    assert_eq!(next_event(client).await.0, "pusher:pong");
}

#[tokio::test(start_paused = true)]
async fn a_connection_belongs_to_the_user_that_its_application_has_signed() {
    run(pusher_config(), async |harness| {
        let (mut member, _) = subscriber(&harness, "presence-a", Some("ann")).await;
        let (mut named, _) = subscriber(&harness, "private-a", Some("ann")).await;
        let (mut other, _) = subscriber(&harness, "presence-b", Some("bo")).await;

        // This signature doesn't cover the data, so the client remains unidentified.
        let (mut unsigned, socket_id) = connect(&harness).await;
        let auth = auth_for(&format!("{socket_id}:private-a"));
        let data =
            json!({ "channel": "private-a", "auth": auth, "channel_data": r#"{"user_id":"ann"}"# });
        unsigned.send(json!({ "event": "pusher:subscribe", "data": data })).await;
        assert_eq!(next_event(&mut unsigned).await.0, SUBSCRIBED);

        let close = ConnectionAction::Close { code: 3503, reason: "bye".into() };
        assert_eq!(control(&harness, Alias::user("u-ann"), close).await, 2);
        for client in [&mut member, &mut named] {
            assert_eq!(next_event(client).await.1["code"], 4009);
        }
        assert_undisturbed(&mut other).await;
        assert_eq!(
            control(&harness, Alias::unidentified("app:"), ConnectionAction::Count).await,
            1
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_member_cannot_return_with_its_old_signature() {
    run(pusher_config(), async |harness| {
        let (mut ann, socket_id) = subscriber(&harness, "presence-a", Some("ann")).await;
        subscribe(&mut ann, &socket_id, "private-a", None).await;

        control(&harness, Alias::user("u-ann"), unsubscribe("app:private-a")).await;
        harness.core.publish("app:private-a", "1", true);
        let (name, data) = next_event(&mut ann).await;
        assert_eq!((&*name, &data["status"]), ("pusher:subscription_error", &json!(403)));
        assert_undisturbed(&mut ann).await;

        let auth = auth_for(&format!("{socket_id}:private-a"));
        let data = json!({ "channel": "private-a", "auth": auth });
        ann.send(json!({ "event": "pusher:subscribe", "data": data })).await;
        assert_eq!(ann.closed().await, RECONNECT);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn only_the_unidentified_subscribers_of_a_channel_must_be_authorized_again() {
    run(pusher_config(), async |harness| {
        let (mut unknown, _) = subscriber(&harness, "private-a", None).await;
        let (mut known, _) = subscriber(&harness, "private-a", Some("bo")).await;
        let (mut elsewhere, _) = subscriber(&harness, "private-b", None).await;

        control(&harness, Alias::unidentified("app:"), unsubscribe("app:private-a")).await;
        assert_eq!(unknown.closed().await, RECONNECT);
        assert_undisturbed(&mut known).await;
        assert_undisturbed(&mut elsewhere).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn no_option_of_the_namespace_opens_a_signed_channel_to_other_sdks() {
    let mut config = pusher_config();
    config.channels.namespaces.get_mut("app").expect("a namespace").rights.history.clients = true;
    run(config, async |harness| {
        let mut client = harness.connect("ann").await;
        for (channel, is_open) in
            [("app:news", true), ("app:private-a", false), ("app:presence-a", false)]
        {
            for method in ["history", "subscribe"] {
                let reply =
                    client.request(json!({ "id": 2, method: { "channel": channel } })).await;
                let expected = if is_open { Value::Null } else { json!(103) };
                assert_eq!(reply["error"]["code"], expected, "{method} {channel}: {reply}");
            }
        }
    })
    .await;
}
