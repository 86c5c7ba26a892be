//! A *continuation* stands in for a stream whose replicas are all missing. It starts at the position that the subscribers
//! have reached, so they keep that, and get the next publications. What precedes it is unknown.
//!
//! When a replica returns, the continuation gets its beginning from that. The two are then ordinary branches of one
//! stream. If none returns, the subscribers may have missed its last publications, so they get a gap.
use super::forks::is_loss_marker;
use super::unknown_beginning::{UNKNOWN_INDEX, is_unknown};
use super::{EPOCH_HISTORY_LEN_MAX, Stream};
use orbweb_protocol::channel::ChannelOptions;
use orbweb_protocol::ids::{Position, StreamEpoch};
use orbweb_protocol::peer::{EpochStart, ForkGap, StreamSnapshot};
use orbweb_protocol::time::Millis;

impl Stream {
    /// Creates a continuation of the stream in which subscribers have this position.
    pub fn continuation(options: ChannelOptions, position: Position, now: Millis) -> Self {
        let Position { epoch, offset } = position;
        let start = |epoch| EpochStart { epoch, first: offset.max(1) };
        Self {
            epoch_history: vec![start(StreamEpoch { index: UNKNOWN_INDEX, ..epoch }), start(epoch)],
            last_offset: offset,
            dropped_up_to: offset,
            committed: offset,
            needs_new_epoch: true,
            ..Self::new(options, epoch, now)
        }
    }

    /// Whether this is a continuation that still lacks its beginning.
    pub fn is_continuation(&self) -> bool {
        self.continued_position().is_some()
    }

    /// The position at which a continuation has started.
    pub(super) fn continued_position(&self) -> Option<Position> {
        let [unknown, continued, ..] = self.epoch_history[..] else { return None };
        is_unknown(unknown.epoch)
            .then(|| Position { epoch: continued.epoch, offset: self.epoch_end(1) })
    }

    /// Whether a position is known to lie in the beginning that this continuation lacks.
    pub(super) fn is_in_beginning(&self, position: Position) -> bool {
        let [unknown, start, ..] = self.epoch_history[..] else { return false };
        is_unknown(unknown.epoch) && position.epoch == start.epoch && position.offset <= start.first
    }

    /// Whether this is a continuation whose subscribers still count on the return of its beginning.
    pub fn awaits_beginning(&self) -> bool {
        self.is_continuation() && !self.listed_gaps().iter().any(|gap| is_unknown(gap.last.epoch))
    }

    /// The gap that says that the beginning is lost. It spares the positions from the `next` epoch on, which must start with it.
    pub fn gap_for_lost_beginning(&self, next: StreamEpoch) -> ForkGap {
        let epoch = StreamEpoch { index: UNKNOWN_INDEX, ..next };
        ForkGap { last: Position { epoch, offset: next.index }, gap_offset: self.last_offset + 1 }
    }

    /// Before a merge, completes whichever of the two is a continuation of the other. Returns the snapshot to merge;
    /// `None` if it omits the beginning that this stream needs.
    pub(super) fn join_continuation(
        &mut self,
        snapshot: StreamSnapshot,
        now: Millis,
    ) -> Option<StreamSnapshot> {
        let is_theirs = snapshot.epoch_history.first().is_some_and(|it| is_unknown(it.epoch));
        if self.is_continuation() == is_theirs {
            return Some(snapshot);
        }

        match Self::from_snapshot(snapshot.clone(), now) {
            // The sender has omitted what this stream has, so the two share a later epoch.
            None => is_theirs.then_some(snapshot),
            Some(mut theirs) if is_theirs => {
                theirs.take_beginning(self);
                Some(theirs.snapshot(&snapshot.channel, 0, now))
            }
            Some(theirs) => {
                self.take_beginning(&theirs);
                Some(snapshot)
            }
        }
    }

    /// Gives a continuation the beginning of `original`, if that has the continued position.
    fn take_beginning(&mut self, original: &Self) {
        let mut continued =
            self.continued_position().expect("only a continuation lacks its beginning");

        // The continuation may have publications of the continued epoch itself. Its beginning ends before them.
        continued.offset = continued.offset.min(self.dropped_up_to);
        let Some(index) = original.index_of(continued.epoch) else { return };
        if !original.is_on_branch(continued) {
            return;
        }

        // An earlier merge has appended some of these, from a replica that didn't reach the continued position. As a diverged
        // branch, the original adds only the others.
        let earlier =
            original.entries.iter().rev().skip_while(|it| it.publication.offset > continued.offset);
        let known = self.positions_by_operation();
        if earlier.clone().any(|it| known.contains_key(&it.operation)) {
            return;
        }

        self.epoch_history.splice(..2, original.epoch_history[..=index].iter().copied());
        self.epoch_history.drain(..self.epoch_history.len().saturating_sub(EPOCH_HISTORY_LEN_MAX));

        // The subscribers are past these gaps, so the merge must not report them again.
        let mut gaps = original.listed_gaps();
        gaps.retain(|gap| match is_loss_marker(gap.last) {
            true => gap.last.offset <= continued.offset,
            false => gap.gap_offset <= continued.offset,
        });
        self.add_gaps(&gaps);
        self.min_resume_offset =
            self.min_resume_offset.max(original.min_resume_offset.min(continued.offset));

        // Entries are contiguous, so none fit before those that the continuation has dropped itself.
        if self.dropped_up_to > continued.offset {
            return;
        }
        for entry in earlier {
            self.dropped_up_to = entry.publication.offset - 1;
            self.payload_bytes += entry.payload_bytes();
            self.entries.push_front(entry.clone());
        }
        self.trim();
    }
}
