//! Which login continues which lost client, and what is left of it.
use std::time::Duration;

use tokio::time::Instant;

use super::withdrawals::{RECENT_MAX, RETENTION};
use super::*;
use crate::directory::PhpResponse;
use crate::request::{ClientChange, PhpQuery, PhpRequest};

const TTL: Duration = Duration::from_secs(120);
const PHONE: Device = Device(1);
const LAPTOP: Device = Device(2);

fn login(device: Device, id: u32) -> Login {
    Login { user: "ann".into(), device, client: ClientRef { node: Incarnation(id.into()), id } }
}

fn lost(device: Device, id: u32) -> LostClient {
    LostClient {
        login: login(device, id),
        position: None,
        seen: Vec::new(),
        groups: vec!["team".into(), "room".into()],
        session: Bytes::new(),
        withdrawals: BTreeSet::new(),
        age_ms: 0,
    }
}

/// What a login finds if two nodes have these clients.
fn find(clients: &mut LostClients, login: &Login, now: Instant) -> Candidates {
    let mut candidates = Candidates::None;
    for lost in [clients.candidates(login, now), clients.candidates(login, now)].concat() {
        candidates.add(lost);
    }
    candidates
}

/// Client 1, long after these withdrawals. They occur just before its loss is noticed.
fn after(withdrawals: impl IntoIterator<Item = Withdrawal>) -> LostClient {
    let mut clients = LostClients::default();
    let now = Instant::now();
    for withdrawal in withdrawals {
        clients.withdrawals.add(withdrawal, now);
    }
    clients.expire(TTL, now + RETENTION / 2);
    clients.add(lost(PHONE, 1), now + RETENTION / 2);
    clients.expire(TTL, now + TTL / 2);
    clients.candidates(&login(PHONE, 9), now + TTL / 2).remove(0)
}

#[test]
fn a_login_continues_only_the_single_lost_client_of_its_user_and_device() {
    let mut clients = LostClients::default();
    let now = Instant::now();
    for client in [lost(PHONE, 1), lost(LAPTOP, 2), lost(LAPTOP, 3)] {
        clients.add(client, now);
    }
    assert_eq!(find(&mut clients, &login(PHONE, 9), now), Candidates::One(lost(PHONE, 1).into()));
    assert_eq!(find(&mut clients, &login(LAPTOP, 9), now), Candidates::Several);
    for other in [login(Device(0), 9), Login { user: "al".into(), ..login(PHONE, 9) }] {
        assert_eq!(find(&mut clients, &other, now), Candidates::None);
    }

    clients.remove_node(Incarnation(1));
    assert_eq!(find(&mut clients, &login(PHONE, 9), now), Candidates::None);
    clients.expire(TTL, now + TTL);
    assert_eq!(clients.bytes(), 0);
}

#[test]
fn a_lost_client_has_one_successor() {
    let mut clients = LostClients::default();
    let now = Instant::now();
    for (successor, is_granted) in [(8, true), (9, false), (8, true)] {
        clients.add(lost(PHONE, 1), now);
        let claim = clients.claim(&login(PHONE, 1), login(PHONE, successor).client, Vec::new());
        assert_eq!(claim.is_some(), is_granted);
    }
    assert_eq!(find(&mut clients, &login(PHONE, 9), now), Candidates::None);
}

#[test]
fn what_php_withdraws_stays_withdrawn() {
    let command = |command| after(Withdrawal::of_command(&command, |_| true));
    let query = |query| after(Withdrawal::of_query(&query, &PhpResponse::Clients(vec![7])));
    for (lost, groups) in [
        (command(PhpRequest::Kick(2, None)), Some(2)),
        (command(PhpRequest::Ungroup(b"team")), Some(1)),
        (command(PhpRequest::Change(1, ClientChange::Leave(b"team"))), Some(1)),
        (command(PhpRequest::Change(1, ClientChange::UpdateSession(b""))), None),
        (command(PhpRequest::Change(1, ClientChange::UnbindUser)), None),
        (command(PhpRequest::Kick(1, None)), None),
        (query(PhpQuery::ClientsOfUser(b"bob")), Some(2)),
        (query(PhpQuery::SessionsOfGroup(b"team")), Some(1)),
        (query(PhpQuery::ClientsOfUser(b"ann")), None),
        (query(PhpQuery::Sessions), None),
    ] {
        assert_eq!(lost.remaining_groups().map(|it| it.len()), groups, "{lost:?}");
        assert!(!lost.was_reported_offline(0));
    }
}

#[test]
fn a_user_was_reported_offline_unless_another_device_was_online_throughout() {
    let nobody = PhpResponse::Clients(Vec::new());
    let lost = after(Withdrawal::of_query(&PhpQuery::ClientsOfUser(b"ann"), &nobody));
    assert!(lost.was_reported_offline(lost.age_ms - 1));
    assert!(!lost.was_reported_offline(lost.age_ms + 1));
}

#[test]
fn nothing_is_inherited_after_a_doubt() {
    assert!(after([Withdrawal::unmatched(&login(PHONE, 9).user, PHONE)]).is_withdrawn());
    assert!(!after([Withdrawal::unmatched(&login(LAPTOP, 9).user, LAPTOP)]).is_withdrawn());
    assert!(after((2..).take(RECENT_MAX + 1).map(Withdrawal::Closed)).is_withdrawn());
}

#[test]
fn a_device_may_change_only_its_query_string() {
    let device = |address: u8, target, agent: &str| {
        let headers = HeaderMap::from_iter([(USER_AGENT, agent.parse().expect("a header"))]);
        Device::new([127, 0, 0, address].into(), target, &headers)
    };
    let first = device(1, "/chat?token=1", "phone");
    assert_eq!(first, device(1, "/chat?token=2", "phone"));
    for other in [device(2, "/chat", "phone"), device(1, "/", "phone"), device(1, "/chat", "pc")] {
        assert_ne!(first, other);
    }
}
