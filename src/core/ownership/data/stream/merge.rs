//! Stream snapshots, and the merge of two branches of one channel. Either one branch extends the other, or they have
//! diverged, and the branch with the higher epoch wins.
use std::collections::VecDeque;

use super::forks::Forks;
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
        let epoch_history = self.epoch_history.last().copied().into_iter().collect();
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
        mut snapshot: StreamSnapshot,
        from_owner: bool,
        now: Millis,
    ) -> MergeOutcome {
        let ours = self.forks.clone();
        let mut theirs = Forks::from_snapshot(std::mem::take(&mut snapshot.forks));
        let (our_state, their_state) = (self.forks.take_branch_state(), theirs.take_branch_state());
        let (min_resume_offset, last) =
            (snapshot.gap, snapshot.epoch_history.last().map(|start| start.epoch));
        let (last_offset, theirs_wins) = match (self.last_offset, snapshot.last_offset) {
            (0, 1..) => (0, true),
            (last_offset @ 1.., 0) => (last_offset, false),
            (last_offset, _) => (last_offset, last >= Some(self.epoch())),
        };
        let dropped = if theirs_wins { self.dropped_up_to } else { snapshot.low };
        self.forks.union(theirs);
        // Only publications merged into the winning branch count here. It may be missing those that were merged into
        // the losing one.
        self.forks.add_merged(if theirs_wins { &their_state } else { &our_state });
        let both = self.forks.clone();
        let outcome = self.merge_branch(snapshot, now);
        if outcome == MergeOutcome::Incomplete {
            self.forks = ours;
            return outcome;
        }
        self.forks.union(both);
        let (winner, loser) =
            if theirs_wins { (&their_state, &our_state) } else { (&our_state, &their_state) };
        if !theirs_wins || matches!(outcome, MergeOutcome::Diverged(_)) {
            self.inherit_gaps(winner, loser, dropped);
        } else {
            self.min_resume_offset = self.min_resume_offset.max(min_resume_offset);
            self.merge_gaps(&our_state, last_offset, &their_state, from_owner);
        }
        self.forks.add_merged(&our_state);
        self.forks.add_merged(&their_state);
        self.prune_forks();
        outcome
    }

    fn merge_branch(&mut self, snapshot: StreamSnapshot, now: Millis) -> MergeOutcome {
        let common =
            self.epoch_history.iter().rposition(|start| snapshot.epoch_history.contains(start));
        // An empty branch loses, and its epochs become a fork. In the epoch history, they would start at different
        // offsets on different nodes, depending on which snapshots arrived first.
        if common.is_none() && snapshot.last_offset == 0 && self.last_offset > 0 {
            self.record_fork(&snapshot.epoch_history, &VecDeque::new(), 0, false);
            return MergeOutcome::Unchanged;
        }
        if common.is_none() && self.last_offset == 0 && snapshot.last_offset > 0 {
            let Some(non_empty) = Self::from_snapshot(snapshot, now) else {
                return MergeOutcome::Incomplete;
            };
            let Self { epoch_history, .. } = std::mem::replace(self, non_empty);
            self.record_fork(&epoch_history, &VecDeque::new(), 0, false);
            return MergeOutcome::Extended;
        }
        let theirs = common.map(|index| {
            let shared = self.epoch_history[index];
            let index =
                snapshot.epoch_history.iter().position(|start| *start == shared).unwrap_or(0);
            (
                index,
                snapshot
                    .epoch_history
                    .get(index + 1)
                    .map_or(snapshot.last_offset, |next| next.first - 1),
            )
        });
        let ours = common.map(|index| {
            let end =
                self.epoch_history.get(index + 1).map_or(self.last_offset, |next| next.first - 1);
            (index, end, index + 1 == self.epoch_history.len())
        });
        match (ours, theirs) {
            // Their branch extends ours, or both end in the same epoch.
            (Some((_, our_end, true)), Some((index, their_end)))
                if our_end <= their_end || index + 1 == snapshot.epoch_history.len() =>
            {
                let (committed, idle_ms) = (snapshot.committed, snapshot.idle_ms);
                let outcome = self.extend(snapshot, index, now);
                self.touched_at = self.touched_at.max(now - idle_ms);
                self.commit(committed);
                outcome
            }
            // Our branch extends theirs.
            (Some((_, our_end, _)), Some((index, their_end)))
                if index + 1 == snapshot.epoch_history.len() && their_end <= our_end =>
            {
                self.commit(snapshot.committed);
                MergeOutcome::Unchanged
            }
            _ => self.resolve_divergence(snapshot, now),
        }
    }

    fn extend(&mut self, snapshot: StreamSnapshot, shared: usize, now: Millis) -> MergeOutcome {
        if snapshot.last_offset <= self.last_offset && snapshot.epoch_history.len() == shared + 1 {
            return MergeOutcome::Unchanged;
        }
        if snapshot.after > self.last_offset {
            return MergeOutcome::Incomplete;
        }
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
            (self.last_offset, self.dropped_up_to) = (snapshot.last_offset, snapshot.last_offset);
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
            let (epoch_history, dropped_up_to) = (snapshot.epoch_history, snapshot.low);
            let entries =
                snapshot.entries.into_iter().map(|entry| Entry::from_snapshot(entry, now));
            (epoch_history, dropped_up_to, entries.collect::<VecDeque<_>>())
        };
        // After the TTL, the publications that the other branch dropped would have expired anyway, so they are no gap.
        let within_ttl = idle_ms < self.options.history_ttl_ms;
        self.record_fork(&theirs, &entries, dropped_up_to, within_ttl);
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
