//! Tells this node's keeper of its clients, and workers of the clients of dead nodes; see [`crate::gatewayworker::keeping`].
use std::net::SocketAddrV4;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

use super::writes::Writes;
use super::{Hall, HallRef, turn};
use crate::gatewayworker::keeping::{Cluster, Keeper, KeeperStep, KeptClient, Report, Telling};
use crate::gatewayworker::letter::Letter;
use crate::protocol::ids::Incarnation;
use crate::tasks;

/// How long another node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Changes of so long go into one letter.
const GATHER_PAUSE: Duration = Duration::from_millis(50);
/// First pause before a letter that wasn't taken is written anew; it doubles. A node that has just come may not know
/// this one yet.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Pause between two looks for dead nodes.
const LOOK_PAUSE: Duration = Duration::from_millis(200);
/// Clients that a worker is told of in one turn.
const TOLD_AT_ONCE: usize = 64;

/// The reports to this node's keeper, and the signals for those who wait for them.
#[derive(Default)]
pub(super) struct KeeperReports {
    telling: Telling,
    /// Tells that there is something for the keeper.
    changed: Rc<Notify>,
    /// Tells that the keeper has answered.
    reported: Rc<Notify>,
}

impl KeeperReports {
    /// Has the keeper told of this client.
    pub(super) fn note(&mut self, client: u32) {
        if self.telling.note(client) {
            self.changed.notify_one();
        }
    }
}

/// The clients of the nodes whose keeper this one is.
#[derive(Default)]
pub(super) struct KeptClients {
    keeper: Keeper,
    /// The memory that they were last seen to take.
    counted: usize,
}

impl KeptClients {
    /// Takes what a node tells of its clients. False if the node must tell everything anew.
    fn take(&mut self, from: Incarnation, report: Report, writes: &mut Writes) -> bool {
        let sessions: usize = report.here.iter().map(|known| known.session.len()).sum();
        let clients = report.here.len();
        // Clients that are gone give memory back.
        let has_room = report.here.is_empty() || writes.has_room(0);
        let kept = has_room && self.keeper.hear(from, report);
        if kept {
            tracing::debug!(%from, clients, sessions, "gatewayworker.kept");
        } else {
            tracing::debug!(%from, clients, sessions, "gatewayworker.not_kept");
        }
        writes.count(&mut self.counted, self.keeper.bytes());
        kept
    }
}

/// Keeps the keeper informed.
pub(in crate::gatewayworker) async fn entrust(
    hall: HallRef,
    here: Incarnation,
    mut cluster: watch::Receiver<Cluster>,
) {
    let changed = hall.borrow().reports.changed.clone();
    let mut pause = RETRY_PAUSE;
    loop {
        let next = hall.borrow_mut().next_report(&cluster.borrow_and_update(), here);
        if let Some((to, report)) = next {
            let letter = |number| Letter::Report { number, report };
            let taken = ask(&hall, to, letter).await == Some(true);
            hall.borrow_mut().note_answer(to, taken);
            if taken {
                pause = RETRY_PAUSE;
            } else {
                // Perhaps that node is gone, which membership will tell soon.
                sleep(pause).await;
                pause = (pause * 2).min(RETRY_PAUSE_MAX);
            }
            continue;
        }
        // Both are cancel-safe.
        tokio::select! {
            () = changed.notified() => sleep(GATHER_PAUSE).await,
            // Without a mesh the list never changes, and its sender is gone.
            Ok(()) = cluster.changed() => {}
        }
    }
}

/// Waits until the keeper knows of all that has happened to clients.
pub(in crate::gatewayworker) async fn keeper_knows_all(hall: &HallRef) {
    let reported = hall.borrow().reports.reported.clone();
    while !hall.borrow().reports.telling.is_done() {
        reported.notified().await;
    }
}

/// Brings a letter to another node, and returns its answer; `None` if there is none in time.
async fn ask(hall: &HallRef, to: Incarnation, letter: impl FnOnce(u64) -> Letter) -> Option<bool> {
    let answer = hall.borrow_mut().letters.ask(to, letter);
    timeout(ANSWER_TIMEOUT, answer).await.ok()?.ok()
}

/// Looks for dead nodes, and tells workers that their clients are gone.
pub(in crate::gatewayworker) async fn inherit(
    hall: HallRef,
    here: Incarnation,
    cluster: watch::Receiver<Cluster>,
) {
    loop {
        let steps = {
            let Hall { kept, writes, .. } = &mut *hall.borrow_mut();
            let steps = kept.keeper.look(&cluster.borrow(), here, Instant::now());
            writes.count(&mut kept.counted, kept.keeper.bytes());
            steps
        };
        for (dead, step) in steps {
            match step {
                KeeperStep::Wait => {}
                KeeperStep::Ask(nodes, turn) => nodes.into_iter().for_each(|node| {
                    tasks::here::errand(
                        "news of the dead",
                        ask_to_tell(hall.clone(), node, dead, turn),
                    );
                }),
                KeeperStep::Tell(address, clients) => {
                    tracing::info!(node = %address, clients = clients.len(), "gatewayworker.node_died");
                    let told = tell_of_the_dead(hall.clone(), address, clients);
                    tasks::here::errand("news of the dead", told);
                }
            }
        }
        sleep(LOOK_PAUSE).await;
    }
}

async fn ask_to_tell(hall: HallRef, node: Incarnation, dead: Incarnation, turn: u64) {
    let letter = |number| Letter::Died { number, node: dead, turn };
    if let Some(agrees) = ask(&hall, node, letter).await {
        hall.borrow_mut().kept.keeper.answered(node, dead, agrees);
    }
}

async fn tell_of_the_dead(hall: HallRef, node: SocketAddrV4, clients: Vec<KeptClient>) {
    let mut told = 0;
    while told < clients.len() {
        let some = clients[told..].iter().take(TOLD_AT_ONCE);
        let now = turn(&hall, |hall| {
            let taken = |client: &&KeptClient| {
                let turn = client.client as usize;
                let server = hall.links.server_with_time(turn, &hall.siblings);
                let event = || client.close_event(node);
                server.map(|server| hall.bring_event(server, client.client, event())).is_some()
            };
            some.take_while(taken).count()
        });
        told += now;
        if now == 0 {
            sleep(GATHER_PAUSE).await;
        } else {
            yield_now().await;
        }
    }
}

impl Hall {
    fn next_report(&mut self, cluster: &Cluster, me: Incarnation) -> Option<(Incarnation, Report)> {
        let Self { reports, clients, directory, settings, absence, .. } = self;
        let known = clients.all.keys().chain(absence.gone.keys()).copied();
        reports.telling.set_cluster(cluster, me, known);
        reports.telling.next(settings.node, |number| {
            let Some(client) = clients.all.get(&number).filter(|client| client.announced) else {
                return absence.gone.get(&number).cloned();
            };
            let session = Bytes::copy_from_slice(directory.session(number));
            Some(KeptClient { client: number, port: settings.port, from: client.from, session })
        })
    }

    fn note_answer(&mut self, by: Incarnation, taken: bool) {
        let known = self.clients.all.keys().chain(self.absence.gone.keys()).copied();
        self.reports.telling.answered(by, taken, known);
        self.reports.reported.notify_one();
    }

    /// Reads a letter of another node, and answers it.
    pub(in crate::gatewayworker) fn read_letter(&mut self, from: Incarnation, letter: &[u8]) {
        self.writes.pace.came();
        let (number, yes) = match Letter::read(letter) {
            Ok(Letter::Words(words)) => return self.hear_sibling(from, words),
            Ok(Letter::Report { number, report }) => {
                (number, self.kept.take(from, report, &mut self.writes))
            }
            Ok(Letter::Died { number, node, turn }) => {
                (number, self.kept.keeper.lets_tell(node, turn))
            }
            Ok(Letter::Answer { number, yes }) => {
                return self.letters.answered(from, number, yes);
            }
            Err(error) => {
                return tracing::info!(%from, %error, "gatewayworker.letter_refused");
            }
        };
        // If the answer gets lost, the other node asks again.
        let _left = self.letters.send(from, Letter::Answer { number, yes }.write());
    }
}
