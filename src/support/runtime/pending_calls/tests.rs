//! Tests of the table's bound, of cancellation, and of responses that are late or from the wrong node.
use futures_util::FutureExt as _;
use tokio::sync::oneshot::error::TryRecvError;

use super::*;

#[test]
fn each_response_reaches_its_own_caller() {
    let calls = PendingCalls::with_sequential_ids(2);
    let ((first, mut first_rx), (second, mut second_rx)) = (oneshot::channel(), oneshot::channel());
    let pending = [first, second].map(|caller| calls.register(caller).unwrap());
    assert_eq!(pending.each_ref().map(PendingCall::id), [1, 2]);
    calls.callers().complete(2, "second");
    assert_eq!(first_rx.try_recv(), Err(TryRecvError::Empty));
    calls.callers().complete(1, "first");
    assert_eq!((first_rx.try_recv(), second_rx.try_recv()), (Ok("first"), Ok("second")));
    assert_eq!(calls.callers().fail_all(), 0);
}

#[test]
fn a_full_table_sends_nothing_until_a_call_ends() {
    for calls in [PendingCalls::with_sequential_ids(2), PendingCalls::with_random_ids(2)] {
        let (first, _second) = (calls.register('a').unwrap(), calls.register('b').unwrap());
        assert!(calls.register('c').is_none());
        assert_eq!(calls.send_detached('c', |_| panic!("the request was sent")), Err('c'));
        drop(first);
        assert!(calls.register('c').is_some());
    }
}

#[test]
fn a_cancelled_call_is_removed_and_its_late_response_reaches_no_later_call() {
    let calls = PendingCalls::with_sequential_ids(1);
    let call = || async {
        let (caller, response) = oneshot::channel();
        let _call = calls.register(caller).expect("capacity");
        response.await
    };
    assert_eq!(call().now_or_never(), None);
    let mut next = std::pin::pin!(call());
    assert_eq!(next.as_mut().now_or_never(), None);
    calls.callers().complete(1, "late");
    calls.callers().complete(2, "in time");
    assert_eq!(next.now_or_never(), Some(Ok("in time")));
}

#[test]
fn a_detached_call_stays_until_its_response_unless_it_was_not_sent() {
    let calls = PendingCalls::with_sequential_ids(1);
    assert_eq!(calls.send_detached('a', |_| false), Err('a'));
    let id = calls.send_detached('b', |_| true).unwrap();
    assert_eq!(calls.send_detached('c', |_| true), Err('c'));
    assert_eq!(calls.callers().get(id), Some(&'b'));
    assert_eq!(calls.callers().take(id), Some('b'));
    assert_eq!(calls.callers().take(id), None);
}

#[test]
fn failing_all_calls_closes_their_channels() {
    let calls = PendingCalls::with_sequential_ids(1);
    let (caller, mut response) = oneshot::channel::<()>();
    let _call = calls.register(caller).unwrap();
    assert_eq!(calls.callers().fail_all(), 1);
    assert_eq!(response.try_recv(), Err(TryRecvError::Closed));
}

#[test]
fn only_the_node_that_was_called_can_respond() {
    let calls = PendingCalls::with_random_ids(1);
    let (caller, mut response) = PeerCaller::new(Incarnation(1));
    let call = calls.register(caller).unwrap();
    calls.callers().complete_from(Incarnation(2), call.id(), "wrong node");
    assert_eq!(response.try_recv(), Err(TryRecvError::Empty));
    calls.callers().complete_from(Incarnation(1), call.id(), "right node");
    assert_eq!(response.try_recv(), Ok("right node"));
}
