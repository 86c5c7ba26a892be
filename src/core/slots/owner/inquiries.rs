//! Replies to a requester that asks about its unanswered requests. The reply lists those that this node doesn't have:
//! they were lost, or their responses were. The requester sends only these again.
use std::collections::BTreeSet;

use super::Ownership;
use crate::slot::node_state::{Log, SlotState};
use crate::slot::output::Output;
use crate::slot::parked::OwnerRequest;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{Inquiry, PeerFrame};

/// The numbers of a requester's requests that wait on this node, and will get a response.
#[derive(Default)]
struct WaitingRequests {
    operations: BTreeSet<u64>,
    queries: BTreeSet<u64>,
}

impl WaitingRequests {
    fn add<'a>(
        &mut self,
        requester: Incarnation,
        requests: impl Iterator<Item = &'a OwnerRequest>,
    ) {
        for request in requests.filter(|request| request.from == requester) {
            match &request.frame {
                PeerFrame::Operation(operation) => self.operations.extend([operation.number]),
                PeerFrame::Query { number, .. } => self.queries.extend([*number]),
                _ => {}
            }
        }
    }
}

impl Ownership {
    /// Replies to an inquiry, unless all of its requests are parked or wait for a commit or a sync.
    pub(crate) fn handle_inquiry(
        &self,
        requester: Incarnation,
        mut inquiry: Inquiry,
        out: &mut Output,
    ) {
        let mut waiting = WaitingRequests::default();
        waiting.add(requester, self.node.app.parked.iter(inquiry.slot));
        let unsynced = self.node.app.unsynced_results.of_slot(inquiry.slot);
        let unsynced =
            unsynced.map(|it| it.result.operation).filter(|it| it.requester == requester);
        waiting.operations.extend(unsynced.map(|it| it.number));
        let log = self.replication.slots.get(inquiry.slot).and_then(SlotState::log);
        for waiters in log.into_iter().flat_map(Log::uncommitted).map(|it| &it.waiters) {
            let operations = waiters.operations.iter().filter(|it| it.requester == requester);
            waiting.operations.extend(operations.map(|it| it.number));
            waiting.add(requester, waiters.queries.iter());
            let responses = waiters.responses.iter().filter(|it| it.to == requester);
            waiting.queries.extend(responses.map(|it| it.number));
        }
        inquiry.operations.retain(|number| !waiting.operations.contains(number));
        inquiry.queries.retain(|number| !waiting.queries.contains(number));
        if !inquiry.operations.is_empty() || !inquiry.queries.is_empty() {
            out.send(requester, inquiry.reply_lane, PeerFrame::InquiryReply(inquiry));
        }
    }
}
