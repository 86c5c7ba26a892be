//! Stream snapshots, and the merge of two branches of one channel. Either one branch extends the other, or they have
//! diverged, and the branch with the higher epoch wins.
use std::collections::VecDeque;

use super::forks::Forks;
use super::unknown_beginning::is_continued;
use super::{EPOCH_HISTORY_LEN_MAX, Entry, Stream, position_in};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Position;
use orbweb_protocol::peer::StreamSnapshot;
use orbweb_protocol::time::Millis;

/// The result of a merge.
#[derive(Clone, PartialEq, Debug)]
pub enum MergeOutcome {
    /// The snapshot had nothing new.
    Unchanged,
    /// The snapshot's publications were appended.
    Extended,
    /// Nothing was merged: the snapshot starts after the end of this stream, is missing its own beginning, or is
    /// inconsistent.
    Incomplete,
    /// The branches had diverged, and the one with the higher epoch won. These publications exist only on the losing
    /// branch. Each comes with its previous position on that branch.
    Diverged(Vec<(Position, Entry)>),
}

impl Stream {
    /// Returns a snapshot of the stream with the publications after the offset `after`.
    pub fn snapshot(&self, channel: &Channel, after: u64, now: Millis) -> StreamSnapshot {
        let entries = self.entries_after(after).map(|entry| entry.to_snapshot(now));
        StreamSnapshot {
            channel: channel.clone(),
            options: self.options,
            epoch_history: self.epoch_history.clone(),
            last_offset: self.last_offset,
            low: self.dropped_up_to,
            committed: self.committed,
            idle_ms: now.since(self.touched_at),
            after: after.min(self.last_offset),
            entries: entries.collect(),
            has_more: false,
            forks: self.forks.snapshot(),
            gap: self.min_resume_offset,
        }
    }

    /// Returns a snapshot for a node that already has all publications: only the last position, the committed offset,
    /// and the forks.
    pub fn metadata_snapshot(&self, channel: &Channel, now: Millis) -> StreamSnapshot {
        let omitted = if self.is_continuation() { 0 } else { self.epoch_history.len() - 1 };
        let epoch_history = self.epoch_history[omitted..].to_vec();
        StreamSnapshot {
            epoch_history,
            entries: vec![],
            ..self.snapshot(channel, self.last_offset, now)
        }
    }

    /// Builds a stream from a snapshot. Returns `None` if the snapshot starts in the middle of the stream or is
    /// inconsistent.
    pub fn from_snapshot(snapshot: StreamSnapshot, now: Millis) -> Option<Self> {
        let first = snapshot.entries.first().map(|entry| entry.publication.offset);
        let contiguous = snapshot.entries.windows(2).all(|pair| {
            pair[0].publication.offset.checked_add(1) == Some(pair[1].publication.offset)
        });
        let ends_at_last_offset = snapshot
            .entries
            .last()
            .is_none_or(|last| last.publication.offset == snapshot.last_offset);

        // If the snapshot starts after the last dropped offset, it omits publications that the sender has.
        if snapshot.epoch_history.is_empty()
            || !contiguous
            || !ends_at_last_offset
            || snapshot.after > snapshot.low
        {
            return None;
        }

        let mut epoch_history = snapshot.epoch_history;
        epoch_history.drain(..epoch_history.len().saturating_sub(EPOCH_HISTORY_LEN_MAX));
        let mut stream = Self {
            options: snapshot.options,
            epoch_history,
            entries: VecDeque::new(),
            payload_bytes: 0,
            last_offset: snapshot.last_offset,
            // Entries that expired in transit are missing from the front of the snapshot.
            dropped_up_to: first.map_or(snapshot.last_offset, |first| first.saturating_sub(1)),
            committed: 0,
            touched_at: now,
            needs_new_epoch: true,
            forks: Forks::from_snapshot(snapshot.forks),
            min_resume_offset: snapshot.gap,
        };
        stream.committed = snapshot.committed.max(stream.dropped_up_to).min(stream.last_offset);

        for entry in snapshot.entries {
            stream.push(Entry::from_snapshot(entry, now), now);
        }
        stream.touched_at = now - snapshot.idle_ms;
        Some(stream)
    }

    /// Merges a snapshot into this stream. If the branches have diverged, the one with the higher epoch becomes the
    /// stream. `from_owner` is set if the snapshot comes from the slot's owner, which has already reported its gaps to
    /// its clients.
    pub fn merge_from(
        &mut self,
        snapshot: StreamSnapshot,
        from_owner: bool,
        now: Millis,
    ) -> MergeOutcome {
        let Some(mut snapshot) = self.join_continuation(snapshot, now) else {
            return MergeOutcome::Incomplete;
        };

        let unmerged_forks = self.forks.clone();
        let mut theirs = Forks::from_snapshot(std::mem::take(&mut snapshot.forks));
        let mut our_state = self.forks.take_branch_state();
        let their_state = theirs.take_branch_state();
        if from_owner {
            our_state.drop_filled_gaps(&their_state);
        }

        let min_resume_offset = snapshot.gap;
        let last_offset = self.last_offset;
        let our_end = self.position();
        let their_end = position_in(&snapshot.epoch_history, snapshot.last_offset);

        // The same rule as in `merge_branch`, so that the gaps follow the branch that it keeps.
        let theirs_wins = match (last_offset, snapshot.last_offset) {
            (0, 1..) => true,
            (1.., 0) => false,
            _ => snapshot.epoch_history.last().is_some_and(|start| start.epoch >= self.epoch()),
        };
        let dropped = if theirs_wins { self.dropped_up_to } else { snapshot.low };

        self.forks.union(theirs);
        // Only publications merged into the winning branch count here. It may be missing those that were merged into
        // the losing one.
        let (winner, loser) =
            if theirs_wins { (&their_state, &our_state) } else { (&our_state, &their_state) };
        self.forks.add_merged(winner);
        let both = self.forks.clone();

        let mut outcome = self.merge_branch(snapshot, now);
        if outcome == MergeOutcome::Incomplete {
            self.forks = unmerged_forks;
            return outcome;
        }
        self.forks.union(both);

        // A former replica keeps its branch until that expires, and each new owner pulls it again.
        if let MergeOutcome::Diverged(missing) = &mut outcome {
            missing.retain(|(_, it)| !self.has_evicted_merged(winner, it.publication.position()));
        }

        // Without its gaps, the stream would report a client as recovered that has missed a publication.
        if !theirs_wins || matches!(outcome, MergeOutcome::Diverged(_)) {
            self.inherit_gaps(winner, loser, dropped);
        } else {
            self.min_resume_offset = self.min_resume_offset.max(min_resume_offset);
            self.merge_gaps(&our_state, last_offset, &their_state, from_owner);
        }

        self.skip_merged_repeats(&our_state, our_end, &their_state);
        if let Some(their_end) = their_end {
            self.skip_merged_repeats(&their_state, their_end, &our_state);
        }

        self.forks.add_merged(&our_state);
        self.forks.add_merged(&their_state);
        self.prune_forks();
        outcome
    }

    fn merge_branch(&mut self, snapshot: StreamSnapshot, now: Millis) -> MergeOutcome {
        let shared = self.epoch_history.iter().enumerate().rev().find_map(|(our_index, start)| {
            let their_index = snapshot.epoch_history.iter().position(|theirs| theirs == start)?;
            Some((our_index, their_index))
        });
        // The continued epoch only seems to start at the same offset in the branch that has its beginning.
        let shared = shared.filter(|(our_index, their_index)| {
            is_continued(&self.epoch_history, *our_index)
                == is_continued(&snapshot.epoch_history, *their_index)
        });
        let Some((our_index, their_index)) = shared else {
            return self.merge_unrelated(snapshot, now);
        };

        // Where each branch leaves the last shared epoch, if it has a later one.
        let our_exit = self.epoch_history.get(our_index + 1).map(|next| next.first - 1);
        let their_exit = snapshot.epoch_history.get(their_index + 1).map(|next| next.first - 1);

        // A branch extends the other only if it has all of the other's publications. Otherwise one offset would name two
        // publications, and one of them would be lost.
        if our_exit.is_none() && their_exit.is_none_or(|exit| self.last_offset <= exit) {
            let StreamSnapshot { committed, idle_ms, .. } = snapshot;
            let outcome = self.extend(snapshot, their_index, now);
            self.touched_at = self.touched_at.max(now - idle_ms);
            self.commit(committed);
            return outcome;
        }
        if their_exit.is_none() && our_exit.is_some_and(|exit| snapshot.last_offset <= exit) {
            self.commit(snapshot.committed);
            return MergeOutcome::Unchanged;
        }

        self.resolve_divergence(snapshot, now)
    }

    /// Merges a branch that shares no epoch with this one.
    fn merge_unrelated(&mut self, snapshot: StreamSnapshot, now: Millis) -> MergeOutcome {
        // An empty branch loses, and its epochs become a fork. In the epoch history, they would start at different
        // offsets on different nodes, depending on which snapshots arrived first.
        match (self.last_offset, snapshot.last_offset) {
            (1.., 0) => {
                self.record_fork(&snapshot.epoch_history, &VecDeque::new(), 0, false);
                MergeOutcome::Unchanged
            }
            (0, 1..) => {
                let Some(non_empty) = Self::from_snapshot(snapshot, now) else {
                    return MergeOutcome::Incomplete;
                };
                let Self { epoch_history, .. } = std::mem::replace(self, non_empty);
                self.record_fork(&epoch_history, &VecDeque::new(), 0, false);
                MergeOutcome::Extended
            }
            _ => self.resolve_divergence(snapshot, now),
        }
    }

    fn extend(&mut self, snapshot: StreamSnapshot, shared: usize, now: Millis) -> MergeOutcome {
        if snapshot.last_offset <= self.last_offset && snapshot.epoch_history.len() == shared + 1 {
            return MergeOutcome::Unchanged;
        }

        // The publications in between would be missing, without a gap that says so.
        if snapshot.after > self.last_offset {
            return MergeOutcome::Incomplete;
        }

        // Appending under the epoch of another owner could give one position to two publications.
        self.needs_new_epoch = true;
        for start in &snapshot.epoch_history[shared + 1..] {
            self.add_epoch(*start);
        }
        self.options = snapshot.options;

        for entry in snapshot.entries {
            let offset = entry.publication.offset;
            if offset <= self.last_offset {
                continue;
            }
            if offset != self.last_offset + 1 {
                // The publications in between have expired on the sender.
                self.clear();
                self.dropped_up_to = offset - 1;
                self.committed = self.committed.max(self.dropped_up_to);
            }
            self.last_offset = offset;
            self.push(Entry::from_snapshot(entry, now), now);
        }

        if self.last_offset < snapshot.last_offset {
            self.clear();
            self.last_offset = snapshot.last_offset;
            self.dropped_up_to = snapshot.last_offset;
            self.committed = snapshot.last_offset;
        }
        MergeOutcome::Extended
    }

    /// Makes the diverged branch with the higher epoch the stream, and returns the publications that only the other
    /// branch has.
    fn resolve_divergence(&mut self, snapshot: StreamSnapshot, now: Millis) -> MergeOutcome {
        let mut idle_ms = snapshot.idle_ms;
        let theirs_wins =
            snapshot.epoch_history.last().is_some_and(|start| start.epoch > self.epoch());
        let (theirs, dropped_up_to, entries) = if theirs_wins {
            let Some(branch) = Self::from_snapshot(snapshot, now) else {
                return MergeOutcome::Incomplete;
            };
            let Self { epoch_history, dropped_up_to, entries, forks, touched_at: touched, .. } =
                std::mem::replace(self, branch);
            self.forks = forks;
            idle_ms = now.since(touched);
            (epoch_history, dropped_up_to, entries)
        } else {
            let entries =
                snapshot.entries.into_iter().map(|entry| Entry::from_snapshot(entry, now));
            (snapshot.epoch_history, snapshot.low, entries.collect::<VecDeque<_>>())
        };

        // After the TTL, the publications that the other branch dropped would have expired anyway, so they are no gap.
        let within_ttl = idle_ms < self.options.history_ttl_ms;
        self.record_fork(&theirs, &entries, dropped_up_to, within_ttl);

        // The losing branch may have acknowledged its publications, so the owner appends them again.
        let positions = self.positions_by_operation();
        let missing = entries.into_iter().filter(|entry| {
            !positions.contains_key(&entry.operation) && !is_disabled(Rule::MergeBothBranches)
        });
        let with_previous = missing.filter_map(|entry| {
            let before = entry.publication.offset.checked_sub(1)?;
            Some((position_in(&theirs, before)?, entry))
        });
        MergeOutcome::Diverged(with_previous.collect())
    }
}
