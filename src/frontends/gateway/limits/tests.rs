//! Checks the limits of users, addresses and namespaces, under a paused clock.
use std::time::Duration;

use tokio::time::advance;

use super::*;
use orbweb_centrifuge::json_commands;
use orbweb_config::channels::Namespace;

fn new_tracker(user: Quota, address: Quota, channels: &Channels) -> Arc<QuotaTracker> {
    Arc::new(QuotaTracker::new(
        Quotas { user, address, connects_per_second: 0 },
        channels,
        Arc::default(),
    ))
}

fn ip(address: &str) -> IpAddr {
    address.parse().expect("an address")
}

fn refusal_counts(tracker: &QuotaTracker) -> Vec<(&'static str, u64)> {
    tracker.refusals.counts().filter(|(_, count)| *count > 0).collect()
}

fn request(quota: &ConnectionQuota, command: &str) -> Result<(), LimitExceeded> {
    let command = json_commands(command).next().expect("a command").expect("a valid one");
    quota.count_request(&command.method())
}

const UNLIMITED: Quota = Quota {
    connections_max: 0,
    connects_per_second: 0,
    commands_per_second: 0,
    publications_per_second: 0,
};

#[tokio::test(start_paused = true)]
async fn the_user_connection_limit_applies_across_addresses() {
    let two = Quota { connections_max: 2, ..UNLIMITED };
    let tracker = new_tracker(two, UNLIMITED, &Channels::default());
    let connect = |address: &str, user: &str| {
        let mut quota = tracker.admit(ip(address)).expect("addresses have no limit");
        quota.acquire_for_user(&user.into()).map(|()| quota)
    };
    let first = connect("10.0.0.1", "alice").expect("the first");
    let _second = connect("10.0.0.2", "alice").expect("the second");
    let exceeded = connect("10.0.0.3", "alice").expect_err("a third");
    assert_eq!(exceeded.to_string(), "this user may have 2 connections (per_user.connections_max)");
    let _other = connect("10.0.0.1", "bob").expect("another user");
    let anonymous =
        [0; 5].map(|_| connect("10.0.0.1", "").expect("anonymous clients share no user limit"));
    drop((first, anonymous));
    let _third = connect("10.0.0.3", "alice").expect("below the limit again");
    assert_eq!(refusal_counts(&tracker), [("refused_user_connections", 1)]);
}

#[tokio::test(start_paused = true)]
async fn an_address_has_a_connect_rate_limit() {
    let one = Quota { connects_per_second: 1, ..UNLIMITED };
    let tracker = new_tracker(UNLIMITED, one, &Channels::default());
    let connect = |address: &str| tracker.admit(ip(address)).is_ok();
    // Closed connections count, too.
    assert_eq!([(); 3].map(|()| connect("10.0.0.1")), [true, true, false]);
    assert!(connect("10.0.0.2"));
    assert_eq!(["2001:db8::1", "2001:db8::2", "2001:db8::3"].map(connect), [true, true, false]);
    advance(Duration::from_secs(1)).await;
    assert_eq!([(); 2].map(|()| connect("10.0.0.1")), [true, false]);
    assert_eq!(refusal_counts(&tracker), [("refused_address_rate", 3)]);
}

#[tokio::test(start_paused = true)]
async fn connections_of_a_user_share_its_rates() {
    let quota = Quota { commands_per_second: 5, publications_per_second: 2, ..UNLIMITED };
    let tracker = new_tracker(quota, UNLIMITED, &Channels::default());
    let mut both = [(); 2].map(|()| tracker.admit(ip("10.0.0.1")).expect("no limit"));
    for each in &mut both {
        each.acquire_for_user(&"alice".into()).expect("no limit");
    }
    let [one, other] = &both;
    assert!((0..10).all(|n| [one, other][n % 2].count_command().is_ok()));
    assert!(one.count_command().is_err() && other.count_command().is_err());
    let publish = |quota| request(quota, r#"{"id":1,"publish":{"channel":"a"}}"#);
    assert!((0..4).all(|n| publish([one, other][n % 2]).is_ok()));
    let exceeded = publish(one).expect_err("a fifth");
    assert_eq!(
        exceeded.to_string(),
        "this user may have 2 publications per second (per_user.publications_per_second)"
    );
    drop(both);
    let mut again = tracker.admit(ip("10.0.0.1")).expect("no limit");
    again.acquire_for_user(&"alice".into()).expect("no limit");
    assert!(again.count_command().is_err(), "reconnecting doesn't reset the limit");
}

#[tokio::test(start_paused = true)]
async fn a_namespace_limit_applies_to_all_clients_together() {
    let publications_limited = Namespace { publications_per_second: 1, ..Namespace::default() };
    let commands_limited = Namespace { commands_per_second: 1, ..Namespace::default() };
    let namespaces =
        [("chat".to_owned(), publications_limited), ("quiz".to_owned(), commands_limited)].into();
    let private_prefix = "$".to_owned();
    let channels = Channels { namespaces, private_prefix, ..Channels::default() };
    let tracker = new_tracker(UNLIMITED, UNLIMITED, &channels);
    let all = ["10.0.0.1", "10.0.0.2"].map(|it| tracker.admit(ip(it)).expect("no limit"));
    let publish = |n: usize| {
        let private = ["", "$"][n % 2];
        let command = format!(r#"{{"id":1,"publish":{{"channel":"{private}chat:{n}"}}}}"#);
        request(&all[n % 2], &command).is_ok()
    };
    assert_eq!([0, 1, 2].map(publish), [true, true, false]);
    let subscribe = r#"{"id":1,"subscribe":{"channel":"quiz:a"}}"#;
    assert_eq!([0, 1, 0].map(|n| request(&all[n], subscribe).is_ok()), [true, true, false]);
    let elsewhere = r#"{"id":1,"subscribe":{"channel":"chat:a"}}"#;
    let unsubscribe = r#"{"id":1,"unsubscribe":{"channel":"quiz:a"}}"#;
    assert!(
        (0..9)
            .all(|_| [elsewhere, unsubscribe].map(|it| request(&all[0], it).is_ok()) == [true; 2])
    );
    assert_eq!(refusal_counts(&tracker), [("refused_namespace_rate", 2)]);
}

#[tokio::test(start_paused = true)]
async fn idle_entries_are_removed() {
    let quota = Quota { connects_per_second: 10, ..UNLIMITED };
    let tracker = new_tracker(UNLIMITED, quota, &Channels::default());
    let address = |n: u32| IpAddr::from(std::net::Ipv4Addr::from(n));
    let count = || lock(&tracker.usage).entries.len();
    let open: Vec<_> =
        (0..100).map(|n| tracker.admit(address(n)).expect("within the limit")).collect();
    for n in 100..20_000 {
        drop(tracker.admit(address(n)).expect("within the limit"));
        advance(Duration::from_millis(1)).await;
        assert!(count() <= SWEEP_LEN_MIN, "{} entries", count());
    }
    advance(Duration::from_secs(1)).await;
    drop(open);
    assert!(count() < SWEEP_LEN_MIN);
    let unlimited = self::new_tracker(UNLIMITED, UNLIMITED, &Channels::default());
    assert!(unlimited.admit(address(1)).expect("no limit").0.is_none());
}

#[test]
fn every_message_fits_into_a_close_frame() {
    for scope in [LimitScope::User, LimitScope::Address, LimitScope::Namespace, LimitScope::Node] {
        for kind in [
            LimitKind::Connections,
            LimitKind::Connects,
            LimitKind::Commands,
            LimitKind::Publications,
        ] {
            let text = LimitExceeded { scope, kind, max: u32::MAX }.to_string();
            assert!(text.len() <= 123, "{text}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn new_limits_count_existing_connections() {
    let at_most = |connections_max| Quota { connections_max, ..UNLIMITED };
    let tracker = new_tracker(UNLIMITED, at_most(3), &Channels::default());
    let connect = || tracker.admit(ip("10.0.0.1"));
    let _two = [connect().expect("the first"), connect().expect("the second")];
    let address = at_most(2);
    tracker.set_limits(Quotas { address, ..Quotas::default() }, &Channels::default());
    connect().expect_err("two connections already exist");
    tracker.set_limits(Quotas::default(), &Channels::default());
    connect().expect("there is no limit");
}
