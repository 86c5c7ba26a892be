//! The streams that speak HTTP at one listener, by the addresses of their clients. When all places are taken, a stream
//! that waits for its client makes room for a new one: an idle one, or else one of the address that has most. So nobody
//! keeps others out with requests that have no end. A stream whose client waits for the node always stays.
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::tasks::lock;

use super::limits::network;
use super::places::{ConnectionPlace, ConnectionPlaces};

/// How often a new stream without a place asks another one to make room, and how long it waits each time. Most requests
/// take milliseconds.
const TRIES: usize = 5;
const TRY_TIMEOUT: Duration = Duration::from_millis(50);
/// For so long after a stream has waited in vain, further ones are turned away at once if no other one can make room.
/// Otherwise those behind them would wait for all of them.
const NO_HOPE: Duration = Duration::from_secs(1);
/// How long a stream may wait for its client though others need its place, unless its address has more places than
/// theirs.
const CROWDED_TIMEOUT: Duration = Duration::from_secs(1);

/// What a stream does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GuestPhase {
    /// It waits for its first request.
    Fresh,
    /// It waits for the rest of a request.
    Asking,
    /// Its client waits for the answer.
    Working,
    /// It waits for the client to read an answer.
    Answering,
    /// It waits for another request.
    Idle,
    /// It was idle, and ends.
    Leaving,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Guests {
    places: ConnectionPlaces,
    book: Mutex<Book>,
}

#[derive(Debug, Default)]
struct Book {
    /// The streams of each address, the oldest first.
    streams: BTreeMap<IpAddr, BTreeMap<u64, Arc<GuestStream>>>,
    /// The number of the last stream.
    last: u64,
    /// When a stream last waited for a place in vain.
    in_vain: Option<Instant>,
}

/// What others know of a stream.
#[derive(Debug)]
pub(super) struct GuestStream {
    /// What it does, and since when.
    phase: Mutex<(GuestPhase, Instant)>,
    /// Told when others need its place.
    leave: Notify,
}

/// A stream that has a place. Dropping it gives the place back.
#[derive(Debug)]
pub(super) struct Guest {
    guests: Arc<Guests>,
    number: u64,
    /// The address for which it counts.
    of: Mutex<IpAddr>,
    stream: Arc<GuestStream>,
    _place: ConnectionPlace,
}

impl Guests {
    pub(super) fn new(places: usize) -> Arc<Self> {
        Arc::new(Self { places: ConnectionPlaces::new(places), book: Mutex::default() })
    }

    pub(super) fn places(&self) -> &ConnectionPlaces {
        &self.places
    }

    /// Lets a stream in that comes from this address, if there is room or another stream can make some.
    pub(super) async fn admit(self: &Arc<Self>, from: IpAddr) -> Option<Guest> {
        let of = network(from);
        let place = match self.places.take() {
            Some(place) => place,
            None => self.make_room(of).await?,
        };
        let phase = Mutex::new((GuestPhase::Fresh, Instant::now()));
        let stream = Arc::new(GuestStream { phase, leave: Notify::new() });
        let mut book = lock(&self.book);
        book.last += 1;
        let number = book.last;
        book.streams.entry(of).or_default().insert(number, stream.clone());
        drop(book);
        Some(Guest { guests: self.clone(), number, of: Mutex::new(of), stream, _place: place })
    }

    /// Whether streams are there that haven't asked anything yet.
    pub(super) fn has_fresh(&self) -> bool {
        let book = lock(&self.book);
        let mut all = book.streams.values().flat_map(BTreeMap::values);
        all.any(|stream| stream.phase() == GuestPhase::Fresh)
    }

    async fn make_room(&self, newcomer: IpAddr) -> Option<ConnectionPlace> {
        for _ in 0..TRIES {
            if !self.ask_one_to_leave(newcomer) && self.waits_in_vain() {
                return None;
            }
            if let Ok(place) = timeout(TRY_TIMEOUT, self.places.wait()).await {
                return Some(place);
            }
        }
        lock(&self.book).in_vain = Some(Instant::now());
        None
    }

    /// Whether a stream has waited for a place in vain lately.
    fn waits_in_vain(&self) -> bool {
        lock(&self.book).in_vain.is_some_and(|at| at.elapsed() < NO_HOPE)
    }

    /// Asks the stream to leave that others can do without most easily; false = there is none.
    fn ask_one_to_leave(&self, newcomer: IpAddr) -> bool {
        let book = lock(&self.book);
        let own = book.streams.get(&newcomer).map_or(0, BTreeMap::len);
        let all = book.streams.values().flat_map(|of_one| {
            let has_more = of_one.len() > own + 1;
            of_one.values().rev().filter_map(move |stream| {
                let (is_idle, waited) = stream.dispensable(has_more)?;
                Some(((is_idle, of_one.len(), waited), stream))
            })
        });
        let chosen = all.max_by_key(|(rank, _)| *rank);
        chosen.map(|(_, stream)| stream.leave.notify_one()).is_some()
    }
}

impl Book {
    fn strike(&mut self, of: IpAddr, number: u64) -> Option<Arc<GuestStream>> {
        let of_one = self.streams.get_mut(&of)?;
        let stream = of_one.remove(&number);
        if of_one.is_empty() {
            self.streams.remove(&of);
        }
        stream
    }
}

impl GuestStream {
    pub(super) fn phase(&self) -> GuestPhase {
        lock(&self.phase).0
    }

    /// Since when the stream has waited for the head of a request; `None` if it doesn't.
    pub(super) fn waits_for_head(&self) -> Option<Instant> {
        let (phase, since) = *lock(&self.phase);
        matches!(phase, GuestPhase::Fresh | GuestPhase::Idle).then_some(since)
    }

    /// Notes what the stream does from here on.
    pub(super) fn turn(&self, phase: GuestPhase) {
        let mut now = lock(&self.phase);
        *now = (phase, Instant::now());
    }

    /// Whether it is idle, and how long it has waited for its client; `None` if it may stay.
    fn dispensable(&self, has_more: bool) -> Option<(bool, Duration)> {
        let (phase, since) = *lock(&self.phase);
        let waited = since.elapsed();
        let may_go = match phase {
            GuestPhase::Working => false,
            GuestPhase::Idle => true,
            GuestPhase::Fresh | GuestPhase::Asking => has_more || waited >= CROWDED_TIMEOUT,
            // What was asked is done, so the answer matters.
            GuestPhase::Answering | GuestPhase::Leaving => waited >= CROWDED_TIMEOUT,
        };
        may_go.then_some((phase == GuestPhase::Idle, waited))
    }
}

impl Guest {
    pub(super) fn stream(&self) -> &Arc<GuestStream> {
        &self.stream
    }

    /// Waits until others need the place. Cancel-safe.
    pub(super) async fn asked_to_leave(&self) {
        self.stream.leave.notified().await;
    }

    /// Counts the stream for another address from here on: a proxy has said whose request it brings.
    pub(super) fn count_for(&self, client: IpAddr) {
        let client = network(client);
        let mut of = lock(&self.of);
        if *of == client {
            return;
        }
        let mut book = lock(&self.guests.book);
        if let Some(stream) = book.strike(*of, self.number) {
            book.streams.entry(client).or_default().insert(self.number, stream);
        }
        *of = client;
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        let of = *lock(&self.of);
        lock(&self.guests.book).strike(of, self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const GREEDY: [u8; 4] = [10, 0, 0, 1];
    const OTHER: [u8; 4] = [10, 0, 0, 2];

    async fn full(of: &[([u8; 4], GuestPhase)]) -> (Arc<Guests>, Vec<Option<Guest>>) {
        let (guests, mut all) = (Guests::new(of.len()), Vec::new());
        for (from, phase) in of {
            let guest = guests.admit((*from).into()).await.expect("a place");
            guest.stream().turn(*phase);
            all.push(Some(guest));
        }
        (guests, all)
    }

    /// Lets one more stream in, and returns which one has left for it.
    async fn replaced(
        guests: &Arc<Guests>,
        all: &mut Vec<Option<Guest>>,
        from: [u8; 4],
    ) -> Option<usize> {
        let mut leaves = None;
        let leave = async {
            tokio::task::yield_now().await;
            let asked = |guest: &Option<Guest>| {
                guest.as_ref().is_some_and(|it| it.asked_to_leave().now_or_never().is_some())
            };
            leaves = all.iter().position(asked);
            leaves.map(|at| all[at].take());
        };
        let (came, ()) = tokio::join!(guests.admit(from.into()), leave);
        assert_eq!(came.is_some(), leaves.is_some());
        all.push(came);
        leaves
    }

    #[tokio::test(start_paused = true)]
    async fn the_address_with_most_streams_makes_room_for_others() {
        let asking = (GREEDY, GuestPhase::Asking);
        let (guests, mut all) = full(&[(OTHER, GuestPhase::Asking), asking, asking, asking]).await;
        assert_eq!(replaced(&guests, &mut all, GREEDY).await, None, "not for itself");
        assert_eq!(replaced(&guests, &mut all, [10, 0, 0, 3]).await, Some(1));
        assert_eq!(replaced(&guests, &mut all, [10, 0, 0, 4]).await, Some(2));
        assert_eq!(replaced(&guests, &mut all, [10, 0, 0, 5]).await, None, "all have the same");
        tokio::time::advance(CROWDED_TIMEOUT).await;
        assert!(replaced(&guests, &mut all, GREEDY).await.is_some(), "they have had their time");
    }

    #[tokio::test(start_paused = true)]
    async fn idle_streams_go_first_and_those_whose_clients_wait_stay() {
        let working = (GREEDY, GuestPhase::Working);
        let (guests, mut all) =
            full(&[working, working, (GREEDY, GuestPhase::Answering), (OTHER, GuestPhase::Idle)])
                .await;
        for leaves in [3, 2] {
            assert_eq!(replaced(&guests, &mut all, OTHER).await, Some(leaves));
            let newcomer = all.last().expect("it came").as_ref().expect("it came");
            newcomer.stream().turn(GuestPhase::Working);
            // The answer isn't read.
            tokio::time::advance(CROWDED_TIMEOUT).await;
        }
        let began = Instant::now();
        assert_eq!(replaced(&guests, &mut all, OTHER).await, None);
        let waited = began.elapsed();
        assert!(waited >= TRY_TIMEOUT);
        assert_eq!(replaced(&guests, &mut all, OTHER).await, None);
        assert_eq!(began.elapsed(), waited, "further ones don't wait in vain");
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_counts_for_the_client_that_its_proxy_names() {
        let asking = (GREEDY, GuestPhase::Asking);
        let (guests, mut all) = full(&[asking, asking, asking]).await;
        for (client, guest) in (0..).zip(&all) {
            guest.as_ref().expect("it is there").count_for([10, 1, 0, client].into());
        }
        assert_eq!(replaced(&guests, &mut all, OTHER).await, None, "all have the same");
        all.clear();
        assert!(lock(&guests.book).streams.is_empty() && guests.places().taken() == 0);
    }
}
