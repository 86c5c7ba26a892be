//! The owner's part of backups: it exports pages of its slot, and logs restored entries like any other change. A restore
//! only fills empty places. So it can be repeated after any failure, and never replaces newer data.
use super::operations::DedupResult;
use crate::data::slot_data::NewPublication;
use crate::mutant::{Rule, is_disabled};
use crate::slot::headroom::NewData;
use crate::slot::node_state::SlotContext;
use crate::slot::outcomes::SequencedOperation;
use crate::slot::owned::OwnedSlot;
use orbweb_protocol::backup::{ExportPage, ExportQuery, Restore, SMALL_SLOT_BYTES, fingerprint};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{Outcome, Response};
use orbweb_protocol::user::UserChange;
use orbweb_streams::stream::Stream;

/// The data in an entry's place isn't committed. It may come from an earlier attempt and still get lost, so the entry
/// can't be skipped yet.
const UNDECIDED: ErrorCode = ErrorCode::TooManyRequests;

impl OwnedSlot<'_> {
    /// Responds with one page of the slot's entries.
    pub(super) fn export(&mut self, query: &ExportQuery, cx: &SlotContext<'_>) -> Response {
        let now = cx.now;
        let may_miss_data =
            self.owner.may_miss_registered_data(cx.node, now) || self.owner.may_miss_data(now);
        if may_miss_data && !is_disabled(Rule::ExportNeedsReplica) {
            return Response::Failed(ErrorCode::NoReplica);
        }
        let page = match self.replica.data() {
            Some(data) if query.only_if_small && data.bytes() > SMALL_SLOT_BYTES => {
                ExportPage { next: Some(query.from.clone()), ..ExportPage::default() }
            }
            Some(data) => self.state.exports.page(data, &query.from, now),
            None => ExportPage::default(),
        };
        Response::Export(Box::new(page))
    }

    /// Adds an entry of a backup. `None`: the sender gets the result once the change is committed.
    pub(super) fn restore(
        &mut self,
        sequenced: SequencedOperation,
        channel: Channel,
        options: ChannelOptions,
        restore: Restore,
        cx: &mut SlotContext<'_>,
    ) -> Option<Outcome> {
        let id = sequenced.id;
        let outcome = match restore {
            _ if sequenced.status.is_retry() => return self.restored_before(id, &channel, cx),
            _ if self.owner.may_miss_data(cx.now) => Some(Outcome::Failed(ErrorCode::NoReplica)),
            Restore::User(change) => match self.check_field(&channel, &change) {
                Some(code) => Some(Outcome::Failed(code)),
                None => self.change_user(sequenced, channel, options.history_ttl_ms, change, cx),
            },
            Restore::Publication { message, ttl_ms, offset, previous } => {
                let stream = self.data().and_then(|data| data.stream(&channel));
                let refusal = check_stream(stream, offset, previous)
                    .or_else(|| self.check_capacity(NewData::Publication, cx.node));
                if refusal.is_none() {
                    let new = NewPublication {
                        ttl_ms,
                        ..NewPublication::new(channel, options, id, message)
                    };
                    self.propose_publication(new, cx).operations.push(id);
                }
                refusal.map(Outcome::Failed)
            }
        };
        let decisions = self.decisions(cx);
        decisions.mark_decided(id);
        if let Some(Outcome::Failed(code)) = outcome {
            decisions.refuse(id, code);
        }
        outcome
    }

    /// The outcome of an operation that was sent again. If it is unknown, the sender restores the entry once more.
    fn restored_before(
        &mut self,
        id: OperationId,
        channel: &Channel,
        cx: &mut SlotContext<'_>,
    ) -> Option<Outcome> {
        if self.find_by_waiter(id).is_some() {
            return None;
        }
        match self.deduplicate(channel, id, id, cx) {
            DedupResult::Pending => None,
            DedupResult::Done(found @ Outcome::Published { position: Some(_), .. }) => Some(found),
            DedupResult::Done(_) | DedupResult::New => Some(Outcome::Failed(ErrorCode::Internal)),
        }
    }

    /// Returns why a field of a user's record isn't restored, if it isn't.
    fn check_field(&self, user: &Channel, change: &UserChange) -> Option<ErrorCode> {
        let record = self.data()?.user(user)?;
        match record.last(&change.field()) {
            Some(last) if record.uncommitted().any(|it| it == last) => Some(UNDECIDED),
            Some(last) if !last.change.is_tombstone() => {
                (!is_disabled(Rule::RestoreKeepsFields)).then_some(Restore::SKIPPED)
            }
            // The record's own fields leave no room.
            _ => (record.check_limits(change) == Some(ErrorCode::LimitExceeded))
                .then_some(Restore::SKIPPED),
        }
    }
}

/// Returns why a publication isn't restored at `offset`, if it isn't. `previous` is the fingerprint of its predecessor.
fn check_stream(stream: Option<&Stream>, offset: u64, previous: u64) -> Option<ErrorCode> {
    let (committed, last) =
        stream.map_or((0, 0), |it| (it.committed().offset, it.position().offset));
    if committed < offset && offset <= last && !is_disabled(Rule::RestoreSkipsCommitted) {
        return Some(UNDECIDED);
    }
    // The predecessor may have expired since it was restored.
    let tail = stream.and_then(|stream| stream.entry(last));
    let follows = tail.is_none_or(|(_, it)| fingerprint(&it.publication.message) == previous);
    let continues = offset == last + 1 && follows || is_disabled(Rule::RestoreContinuesStream);
    (!continues).then_some(Restore::SKIPPED)
}
