//! After `bindUid`, searches all nodes for the lost client that the login continues; see [`crate::resume`].
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::lost_clients::{RETRY_DELAY, ask};
use super::{EventLoop, EventLoopRef, run_turn};
use crate::inbox_reader::Start;
use crate::resume::{
    Candidates, ClientRef, Login, LostClient, ResumeRequest, ResumeResponse, Withdrawal,
};
use crate::roster::Standing;
use orbweb_config::Resume;
use orbweb_protocol::ids::Incarnation;
use orbweb_runtime::tasks;

/// A login inherits nothing if the live nodes don't all answer within this time.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest backoff between two rounds of requests.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(200);

impl EventLoop {
    /// Starts the search for a client that has got a user. [`EventLoop::end_login`] aborts it.
    pub(super) fn start_login(&mut self, id: u32) {
        let Some(user) = self.directory.user(id).map(|user| Bytes::copy_from_slice(user)) else {
            return;
        };
        self.open_reader(id, user.clone());

        let event_loop = self.shared();
        let client = self.clients.by_id.get_mut(&id).expect("it is in the directory");
        let login =
            Login { user, device: client.device, client: ClientRef { node: self.local_node, id } };
        let search = Search { event_loop, login, online_ms: 0, has_waited: false };
        client.search = Some(
            tasks::local::spawn_background("GatewayWorker login", search.run()).abort_handle(),
        );
    }
}

struct Search {
    event_loop: EventLoopRef,
    login: Login,
    /// The age of the user's oldest other connection.
    online_ms: u64,
    /// Whether a round was repeated, perhaps for the last receipt of another client.
    has_waited: bool,
}

impl Search {
    async fn run(mut self) {
        let id = self.login.client.id;
        let lost = match self.find().await {
            Some(Candidates::None) => None,
            Some(Candidates::One(lost)) => self.claim(*lost).await,
            Some(Candidates::Several) | None => {
                let unmatched = Withdrawal::unmatched(&self.login.user, self.login.device);
                run_turn(&self.event_loop, |it| it.withdraw([unmatched]));
                None
            }
        };

        let resume = self.event_loop.borrow().settings.resume;
        run_turn(&self.event_loop, |it| it.start_reader(id, self.start(resume, lost.as_ref())));
        if resume == Resume::Sessions
            && let Some(lost) = lost
            && let Some(lost) = self.await_failure(lost).await
        {
            run_turn(&self.event_loop, |it| it.restore(id, lost));
        }

        // The handle keeps the memory of this task.
        if let Some(client) = self.event_loop.borrow_mut().clients.by_id.get_mut(&id) {
            client.search = None;
        }
    }

    fn start(&self, resume: Resume, lost: Option<&LostClient>) -> Start {
        let messages_wait = resume >= Resume::Messages;
        match lost {
            Some(lost @ LostClient { position: Some(position), seen, .. })
                if messages_wait || !lost.was_reported_offline(self.online_ms) =>
            {
                Start::Gap { position: *position, seen: seen.clone() }
            }
            _ if messages_wait => Start::Unread { is_stale: self.has_waited },
            _ => Start::Now,
        }
    }

    async fn find(&mut self) -> Option<Candidates> {
        let login = self.login.clone();
        let request = |nodes: &BTreeSet<_>| ResumeRequest::Find {
            login: login.clone(),
            nodes: nodes.clone(),
        };

        let mut all = Candidates::None;
        for response in self.ask_all(request).await? {
            if let ResumeResponse::Found { candidates, online_ms } = response {
                self.online_ms = self.online_ms.max(online_ms);
                for candidate in candidates {
                    all.add(candidate);
                }
            }
        }
        Some(all)
    }

    /// Returns the client with all withdrawals so far, if this login may continue it.
    async fn claim(&mut self, mut lost: LostClient) -> Option<LostClient> {
        let request = ResumeRequest::Claim {
            lost: lost.login.clone(),
            successor: self.login.client,
            withdrawals: lost.possible_withdrawals().collect(),
        };
        for response in self.ask_all(|_| request.clone()).await? {
            let ResumeResponse::Claimed(withdrawals) = response else { return None };
            lost.withdrawals.extend(withdrawals);
        }
        (!lost.is_withdrawn()).then_some(lost)
    }

    /// A silent node may return with the client, and this login is then a second tab. `None` in that case.
    async fn await_failure(&mut self, lost: LostClient) -> Option<LostClient> {
        let standing = || self.event_loop.borrow().roster.standing(lost.login.client.node);
        if standing() != Standing::Suspected {
            return Some(lost);
        }

        while standing() == Standing::Suspected {
            sleep(RETRY_DELAY_MAX).await;
        }
        if standing() == Standing::Live { None } else { self.claim(lost).await }
    }

    /// Repeats a request until all live nodes answer it in one round.
    async fn ask_all(
        &mut self,
        request: impl Fn(&BTreeSet<Incarnation>) -> ResumeRequest,
    ) -> Option<Vec<ResumeResponse>> {
        let nodes_changed = self.event_loop.borrow().resumption.nodes_changed.clone();
        let rounds = async {
            let mut backoff = RETRY_DELAY;
            loop {
                // Both arms are cancel-safe.
                tokio::select! {
                    biased;
                    () = nodes_changed.notified() => {}
                    responses = ask_once(&self.event_loop, &request) => if let Some(responses) = responses {
                        return responses;
                    },
                }
                self.has_waited = true;
                sleep(backoff).await;
                backoff = (backoff * 2).min(RETRY_DELAY_MAX);
            }
        };
        timeout(SEARCH_TIMEOUT, rounds).await.ok()
    }
}

async fn ask_once(
    event_loop: &EventLoopRef,
    request: impl Fn(&BTreeSet<Incarnation>) -> ResumeRequest,
) -> Option<Vec<ResumeResponse>> {
    if !event_loop.borrow().joined {
        return None;
    }
    let nodes = event_loop.borrow().live_nodes();
    let call = |node: &Incarnation| {
        tasks::local::spawn_isolated(ask(event_loop.clone(), *node, request(&nodes)))
    };
    let calls: Vec<_> = nodes.iter().map(call).collect();

    let mut responses = Vec::new();
    for call in calls {
        responses.push(call.await.ok()?.filter(|it| *it != ResumeResponse::Retry)?);
    }
    Some(responses)
}
