//! Traffic over links: frames on lanes, backlogs, relays, gossip, and the link lifecycle.
use super::*;
use bytes::Bytes;

use crate::frames::WireFrame;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{ClientId, Epoch, Position, Slot, StreamEpoch};
use orbweb_protocol::message::{ClientInfo, DATA_BYTES_MAX, Message, Publication, TAG_BYTES_MAX};
use orbweb_protocol::peer::{ChannelInterest, Response, SlotInterest};
use orbweb_streams::stream::{READ_BYTES_MAX, READ_LEN_MAX};
use orbweb_users::subscribers::{
    PRESENCE_BYTES_MAX, PRESENCE_CLIENTS_MAX, Subscribers, split_interest,
};
use tokio::time::Instant;

#[tokio::test(start_paused = true)]
async fn linked_nodes_exchange_frames_in_order_on_every_lane() {
    let secret = Secret::generate();
    let [mut a, mut b] = mesh(["a", "b"], &secret).await;
    assert_eq!((a.linked(), b.linked()), (vec![b.id.clone()], vec![a.id.clone()]));
    for lane in [Lane::Control, Lane::Data, Lane::Bulk] {
        for n in 0..4000 {
            assert_eq!(a.send(&b, lane, &numbered(n)), SendOutcome::Queued);
        }
        assert_eq!(b.receive_numbers(4000).await[&a.id.incarnation], Vec::from_iter(0..4000));
        for n in 0..100 {
            assert_eq!(b.send(&a, lane, &numbered(n)), SendOutcome::Queued);
        }
        assert_eq!(a.receive_numbers(100).await[&b.id.incarnation], Vec::from_iter(0..100));
    }
    let status = &b.peers.links()[0];
    assert!(status.received_frames >= 12000 && status.dropped == 0 && status.dialled, "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_written_without_a_task_switch() {
    let [a, mut b] = mesh(["a", "b"], &Secret::generate()).await;
    // Once a frame has arrived, the lane's stream is open.
    a.send(&b, Lane::Data, &numbered(0));
    b.receive_numbers(1).await;
    let (before, mut batch) = (a.peers.links()[0].sent_frames, a.peers.batch());
    for n in [1, 2] {
        batch.send(&[b.id.incarnation], Lane::Data, &numbered(n)).unwrap();
    }
    batch.write_now();
    assert_eq!(a.peers.links()[0].sent_frames, before + 2);
    assert_eq!(b.receive_numbers(2).await[&a.id.incarnation], [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn the_rest_of_a_batch_that_exceeds_the_flow_control_window_follows_in_order() {
    let [a, mut b] = mesh(["a", "b"], &Secret::generate()).await;
    a.send(&b, Lane::Data, &numbered(0));
    b.receive_numbers(1).await;
    let large = |n| PeerFrame::Bus { packet: vec![n; 1 << 20].into() };
    let frames: Vec<_> = (0..7).flat_map(|n| [large(n), numbered(n.into())]).collect();
    let before = a.peers.links()[0].sent_frames;
    for (index, frame) in frames.iter().enumerate() {
        let mut batch = a.peers.batch();
        batch.send(&[b.id.incarnation], Lane::Data, frame).unwrap();
        batch.write_now();
        if index == frames.len() - 3 {
            assert!(a.peers.links()[0].sent_frames < before + index as u64, "nothing had to wait");
            tokio::task::yield_now().await;
        }
    }
    assert!(b.receive_frames(frames.len()).await == frames);
}

#[tokio::test(start_paused = true)]
async fn one_frame_goes_to_many_nodes() {
    let secret = Secret::generate();
    let [a, mut b, mut c] = mesh(["a", "b", "c"], &secret).await;
    let to = [b.id.incarnation, Incarnation(1), c.id.incarnation];
    let outcomes = a.peers.send(&to, Lane::Data, &numbered(7)).unwrap();
    assert_eq!(outcomes[..], [SendOutcome::Queued, SendOutcome::Unreachable, SendOutcome::Queued]);
    assert_eq!(b.receive_numbers(1).await[&a.id.incarnation], [7]);
    assert_eq!(c.receive_numbers(1).await[&a.id.incarnation], [7]);
    assert_eq!(a.peers.counters().unreachable.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_backlog_of_data_does_not_delay_control() {
    let secret = Secret::generate();
    let [a, mut b] = mesh(["a", "b"], &secret).await;
    for _ in 0..28 {
        assert_eq!(a.send(&b, Lane::Bulk, &large_frame(1 << 20)), SendOutcome::Queued);
        assert_eq!(a.send(&b, Lane::Data, &large_frame(1 << 20)), SendOutcome::Queued);
    }
    tokio::task::yield_now().await;
    assert_eq!(a.send(&b, Lane::Control, &numbered(1)), SendOutcome::Queued);
    let mut before = 0;
    b.wait_for_event(|event| match event {
        PeerEvent::Frames { frames, .. } if frames.iter().any(|f| number(f).is_some()) => Some(()),
        PeerEvent::Frames { frames, .. } => {
            before += frames.len();
            None
        }
        _ => None,
    })
    .await;
    assert!(before < 28, "{before} of 56 large frames arrived first");
}

#[tokio::test(start_paused = true)]
async fn a_full_backlog_drops_and_reports_without_blocking_other_lanes_or_links() {
    let secret = Secret::generate();
    let [a, b, mut c] = mesh(["a", "b", "c"], &secret).await;
    b.socket.disconnect();
    let frame = large_frame(1 << 20);
    let full = (0..200).find(|_| a.send(&b, Lane::Data, &frame) == SendOutcome::Full);
    assert!(full.is_some_and(|n| n > 20), "full after {full:?} MiB");
    assert_eq!(a.send(&b, Lane::Control, &numbered(1)), SendOutcome::Queued);
    assert_eq!(a.send(&c, Lane::Data, &numbered(2)), SendOutcome::Queued);
    assert_eq!(c.receive_numbers(1).await[&a.id.incarnation], [2]);
    assert_eq!(a.peers.counters().dropped.get(), 1);
    assert_eq!(a.peers.links().iter().map(|link| link.dropped).sum::<u64>(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_full_response_of_the_largest_publications_crosses_a_link() {
    let secret = Secret::generate();
    let [a, mut b] = mesh(["a", "b"], &secret).await;
    let id = Epoch { term: u64::MAX, owner: Incarnation(u128::MAX) };
    let epoch = StreamEpoch { epoch: id, index: u64::MAX };
    let info = ClientInfo {
        user: "u".repeat(254).into(),
        client: ClientId(u128::MAX),
        conn_info: vec![b' '; 3_500].into(),
        chan_info: Bytes::new(),
    };
    let message = Arc::new(Message {
        data: vec![b'1'; DATA_BYTES_MAX].into(),
        info: Some(info),
        tags: [("name".to_owned(), "v".repeat(TAG_BYTES_MAX - 4))].into(),
        time_ms: u64::MAX,
    });
    let publication = |offset| Publication { epoch, offset, message: message.clone() };
    let max_len = READ_LEN_MAX as u64;
    let publications: Vec<_> = (u64::MAX - max_len..u64::MAX).map(publication).collect();
    let position = Position { epoch, offset: u64::MAX };
    let counted: usize = publications.iter().map(Publication::size_bytes).sum();
    assert!(counted <= READ_BYTES_MAX, "{counted}");
    let response = Response::History { publications, position };
    let frame = PeerFrame::Response { number: u64::MAX, response };
    for _ in 0..2 {
        assert_eq!(a.send(&b, Lane::Data, &frame), SendOutcome::Queued);
    }
    assert!(b.receive_frames(2).await.iter().all(|received| *received == frame));
    assert_eq!(a.peers.counters().dropped.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_interest_of_a_channel_with_maximum_presence_crosses_a_link() {
    let secret = Secret::generate();
    let [a, mut b] = mesh(["a", "b"], &secret).await;
    let client_info = |client| ClientInfo {
        user: format!("user-{client}").into(),
        client: ClientId(client),
        conn_info: vec![b' '; PRESENCE_BYTES_MAX / PRESENCE_CLIENTS_MAX].into(),
        chan_info: Bytes::new(),
    };
    let channel_interest = ChannelInterest {
        latest_time_ms: None,
        channel: Channel::parse("chat:lobby").unwrap(),
        options: ChannelOptions::default(),
        position: None,
        present: (0..PRESENCE_CLIENTS_MAX as u128).map(client_info).collect(),
    };
    let interest = vec![channel_interest.clone()];
    let (mut subscribers, mut parts) = (Subscribers::default(), 0);
    for (channels, span) in split_interest(interest) {
        let interest = SlotInterest { slot: Slot(1), channels };
        let frame = PeerFrame::Interest { interest, span };
        assert_eq!(a.send(&b, Lane::Data, &frame), SendOutcome::Queued);
        parts += 1;
    }
    for frame in b.receive_frames(parts).await {
        let PeerFrame::Interest { interest, span } = frame else { panic!("{frame:?}") };
        subscribers.replace(a.id.incarnation, interest.channels, &span);
    }
    let present_count = subscribers.present(&channel_interest.channel).count();
    assert!(present_count > PRESENCE_CLIENTS_MAX * 9 / 10, "{present_count} in {parts} parts");
    // The presence response also fits into one frame.
    let response =
        Response::Presence(subscribers.present(&channel_interest.channel).cloned().collect());
    let frame = PeerFrame::Response { number: 1, response };
    assert_eq!(a.send(&b, Lane::Data, &frame), SendOutcome::Queued);
    assert_eq!(b.receive_frames(1).await, [frame]);
}

#[tokio::test(start_paused = true)]
async fn sending_a_frame_over_the_limit_fails() {
    let secret = Secret::generate();
    let [a, b] = mesh(["a", "b"], &secret).await;
    let sent = a.peers.send(&[b.id.incarnation], Lane::Data, &large_frame(FRAME_BYTES_MAX + 4096));
    assert!(matches!(sent, Err(FrameError::TooLong { limit: FRAME_BYTES_MAX, .. })));
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_breaks_the_limit_loses_its_link_and_others_keep_theirs() {
    let secret = Secret::generate();
    let [mut faulty, mut b, mut c] = mesh(["evil", "b", "c"], &secret).await;
    let link = faulty.peers.mesh.registry.by_name(&b.id.name).unwrap();
    let frame =
        WireFrame { head: bytes::Bytes::new(), body: bytes::Bytes::from_static(&[0xff; 4]) };
    link.push(Lane::Data, frame).unwrap();
    let reason = b.wait_for_down(&faulty.id).await;
    assert!(
        matches!(&reason, LinkCloseReason::ProtocolViolation(text) if text.contains("4294967295")),
        "{reason:?}"
    );
    faulty.wait_for_down(&b.id).await;
    assert_eq!(c.send(&b, Lane::Data, &numbered(3)), SendOutcome::Queued);
    assert_eq!(b.receive_numbers(1).await[&c.id.incarnation], [3]);
    assert_eq!(c.linked(), [b.id.clone(), faulty.id.clone()]);
    c.assert_no_events().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_link_is_reached_through_a_relay() {
    let secret = Secret::generate();
    let [mut a, mut b, mut c] = ["a", "b", "c"].map(|name| node(name, &secret));
    link(&mut a, &mut b).await;
    link(&mut b, &mut c).await;
    assert_eq!(a.send(&c, Lane::Data, &numbered(0)), SendOutcome::Unreachable);
    let via = vec![Incarnation(5), b.id.incarnation];
    a.peers.set_relays(Relays::from([(c.id.incarnation, via)]));
    for n in 0..500 {
        assert_eq!(a.send(&c, Lane::Data, &numbered(n)), SendOutcome::Relayed);
    }
    assert_eq!(c.receive_numbers(500).await[&a.id.incarnation], Vec::from_iter(0..500));
    assert_eq!(b.peers.links().iter().map(|link| link.relayed).sum::<u64>(), 500);
    assert!(b.events.try_recv().is_err(), "the relay delivered a frame that is not for it");
}

#[tokio::test(start_paused = true)]
async fn a_relayed_frame_is_not_relayed_again() {
    let secret = Secret::generate();
    let [a, mut b, mut c] = mesh(["a", "b", "c"], &secret).await;
    let link = a.peers.mesh.registry.by_name(&b.id.name).unwrap();
    let frame = rmp_serde::to_vec(&numbered(1)).unwrap();
    let relayed = WireFrame::relay(c.id.incarnation, Incarnation(77), frame.into());
    link.push(Lane::Data, relayed).unwrap();
    assert_eq!(a.send(&b, Lane::Data, &numbered(2)), SendOutcome::Queued);
    assert_eq!(b.receive_numbers(1).await[&a.id.incarnation], [2]);
    assert_eq!(b.peers.counters().relay_dropped.get(), 1);
    c.assert_no_events().await;
}

#[tokio::test(start_paused = true)]
async fn gossip_dials_an_unknown_address_and_names_its_sender() {
    let secret = Secret::generate();
    let [a, mut b] = ["a", "b"].map(|name| node(name, &secret));
    for text in ["first", "second"] {
        a.gossip.outgoing.send((b.address, bytes::Bytes::from(text))).await.unwrap();
    }
    let (from, message) = timeout(TEST_TIMEOUT, b.gossip.incoming.recv()).await.unwrap().unwrap();
    assert_eq!((from, &message[..]), (a.address, &b"second"[..]));
    a.gossip.outgoing.send((b.address, "third".into())).await.unwrap();
    let (_, message) = timeout(TEST_TIMEOUT, b.gossip.incoming.recv()).await.unwrap().unwrap();
    assert_eq!(&message[..], b"third");
    assert_eq!(a.peers.counters().dials.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn gossip_flows_while_the_event_queue_is_full() {
    let secret = Secret::generate();
    let mut a = node("a", &secret);
    let mut builder = NodeBuilder::new("b", &secret);
    builder.event_capacity = 1;
    let mut b = builder.start();
    link(&mut a, &mut b).await;
    for n in 0..10_000 {
        assert_eq!(a.send(&b, Lane::Control, &numbered(n)), SendOutcome::Queued);
    }
    a.gossip.outgoing.send((b.address, "still here".into())).await.unwrap();
    let (_, message) = timeout(TEST_TIMEOUT, b.gossip.incoming.recv()).await.unwrap().unwrap();
    assert_eq!(&message[..], b"still here");
    let link = a.peers.mesh.registry.by_name(&b.id.name).unwrap();
    assert!(link.ping().await);
    assert_eq!(b.receive_numbers(10_000).await[&a.id.incarnation].len(), 10_000);
}

/// Only Linux has 127.0.0.2 on its loopback interface.
#[cfg(target_os = "linux")]
#[tokio::test(start_paused = true)]
async fn a_node_never_links_with_itself() {
    let secret = Secret::generate();
    let builder = NodeBuilder::at("a", &secret, "0.0.0.0:0".parse().unwrap());
    let port = builder.socket.local_addr().unwrap().port();
    let mut a = builder.with(|c| c.advertise = SocketAddr::from(([127, 0, 0, 1], port))).start();
    let alias = SocketAddr::from(([127, 0, 0, 2], port));
    a.peers.set_targets(vec![
        DialTarget { id: None, address: a.address },
        DialTarget { id: None, address: alias },
    ]);
    a.assert_no_events().await;
    assert!(a.linked().is_empty());
    assert_eq!(a.peers.counters().dials.get(), 1);
    assert_eq!(a.peers.counters().refused.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn nodes_that_dial_each_other_at_once_settle_on_one_link() {
    let secret = Secret::generate();
    for _ in 0..10 {
        let [mut a, mut b] = ["a", "b"].map(|name| node(name, &secret));
        a.dial(&b);
        b.dial(&a);
        a.wait_for_up(&b.id).await;
        b.wait_for_up(&a.id).await;
        let (a_idle, b_idle) = (a.assert_no_events(), b.assert_no_events());
        tokio::join!(a_idle, b_idle);
        assert_eq!(a.peers.links().len() + b.peers.links().len(), 2);
        assert_ne!(a.peers.links()[0].dialled, b.peers.links()[0].dialled);
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_start_in_any_order_find_each_other() {
    let secret = Secret::generate();
    let mut a = node("a", &secret);
    let reserved = NodeBuilder::new("b", &secret);
    let address = reserved.config.advertise;
    drop(reserved);
    a.peers.set_targets(vec![DialTarget { id: None, address }]);
    let dials = || a.peers.counters().dials.get();
    timeout(TEST_TIMEOUT, async {
        while dials() < 2 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await
    .expect("a second attempt");
    let mut b = NodeBuilder::at("b", &secret, address).start();
    a.wait_for_up(&b.id).await;
    b.wait_for_up(&a.id).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_closes_is_reported_as_left() {
    let secret = Secret::generate();
    let [a, mut b] = mesh(["a", "b"], &secret).await;
    let started = Instant::now();
    a.peers.close().await;
    assert_eq!(b.wait_for_down(&a.id).await, LinkCloseReason::Left);
    assert!(started.elapsed() < Duration::from_millis(500), "{:?}", started.elapsed());
    assert!(b.linked().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_is_lost_after_the_idle_timeout() {
    let secret = Secret::generate();
    let [a, mut b] = mesh(["a", "b"], &secret).await;
    a.socket.disconnect();
    assert_eq!(b.wait_for_down(&a.id).await, LinkCloseReason::IdleTimeout);
}

#[tokio::test(start_paused = true)]
async fn stalls_of_a_node_do_not_count_towards_its_idle_timeout() {
    let secret = Secret::generate();
    let [a, mut b] = mesh(["a", "b"], &secret).await;
    a.socket.disconnect();
    for _ in 0..3 {
        tokio::time::advance(Duration::from_secs(2)).await;
    }

    let resumed = Instant::now();
    assert_eq!(b.wait_for_down(&a.id).await, LinkCloseReason::IdleTimeout);
    let waited = resumed.elapsed();
    assert!((500..1_500).contains(&waited.as_millis()), "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_restarted_at_once_on_its_address_is_linked_again_at_once() {
    let secret = Secret::generate();
    let [mut a, mut b] = ["a", "b"].map(|name| node(name, &secret));
    link(&mut b, &mut a).await;
    a.socket.disconnect();
    let started = Instant::now();
    let mut restarted = NodeBuilder::at("a", &secret, a.address).start();
    assert_eq!(b.wait_for_down(&a.id).await, LinkCloseReason::Reset);
    b.wait_for_up(&restarted.id).await;
    restarted.wait_for_up(&b.id).await;
    let took = started.elapsed();
    assert!(took < Duration::from_millis(500), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_broken_link_is_dialled_again() {
    let secret = Secret::generate();
    let [mut a, mut b] = mesh(["a", "b"], &secret).await;
    a.peers.mesh.registry.by_name(&b.id.name).unwrap().close(CloseCode::Replaced);
    a.wait_for_down(&b.id).await;
    b.wait_for_down(&a.id).await;
    a.wait_for_up(&b.id).await;
    b.wait_for_up(&a.id).await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_target_is_not_redialled() {
    let secret = Secret::generate();
    let [mut a, mut b] = ["a", "b"].map(|name| node(name, &secret));
    link(&mut a, &mut b).await;
    a.peers.set_targets(vec![]);
    b.peers.mesh.registry.by_name(&a.id.name).unwrap().close(CloseCode::Replaced);
    a.wait_for_down(&b.id).await;
    a.assert_no_events().await;
    assert_eq!(a.peers.counters().dials.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn up_and_down_events_alternate_however_slowly_they_are_read() {
    let secret = Secret::generate();
    let mut b = node("b", &secret);
    let mut builder = NodeBuilder::new("a", &secret);
    builder.event_capacity = 1;
    let mut a = builder.start();
    b.dial(&a);
    for _ in 0..4 {
        b.wait_for_up(&a.id).await;
        b.peers.mesh.registry.by_name(&a.id.name).unwrap().close(CloseCode::Replaced);
        b.wait_for_down(&a.id).await;
    }
    b.wait_for_up(&a.id).await;
    let mut last_was_up = false;
    let mut ups = 0;
    while let Ok(Some(event)) = timeout(OBSERVATION_PERIOD, a.events.recv()).await {
        let is_up = matches!(event, PeerEvent::Up { .. });
        assert_ne!(is_up, last_was_up, "{event:?} twice in a row");
        last_was_up = is_up;
        ups += u32::from(is_up);
    }
    assert!(ups >= 2 && last_was_up, "{ups} times up");
}
