//! Copies of a stream, and how two lines of one channel are merged. Either one continues the other, or they
//! had parted; then the line of the higher epoch stays.
use std::collections::VecDeque;

use super::forks::Forks;
use super::{Entry, LINEAGE_LEN_MAX, Stream, position_in};
use crate::mutant::{Rule, without};
use crate::protocol::channel::Channel;
use crate::protocol::ids::Position;
use crate::protocol::peer::StreamSnapshot;
use crate::protocol::time::Millis;

/// The result of a merge.
#[derive(Clone, PartialEq, Debug)]
pub enum MergeOutcome {
    /// Nothing new.
    Unchanged,
    /// The copy's publications were appended.
    Extended,
    /// Nothing was taken: the copy starts after the end of this stream, lacks its own beginning, or
    /// contradicts itself.
    Incomplete,
    /// The two had parted, and the line of the higher epoch stays. These publications are only on the other
    /// line; each comes with the position that it follows there.
    Diverged(Vec<(Position, Entry)>),
}

impl Stream {
    /// A copy of the stream, with the publications after an offset.
    pub fn snapshot(&self, channel: &Channel, after: u64, now: Millis) -> StreamSnapshot {
        let entries = self.entries_after(after).map(|entry| entry.to_snapshot(now));
        StreamSnapshot {
            channel: channel.clone(),
            options: self.options,
            lineage: self.lineage.clone(),
            top: self.last_offset,
            low: self.dropped_upto,
            committed: self.committed,
            idle_ms: now.since(self.touched_at),
            after: after.min(self.last_offset),
            entries: entries.collect(),
            has_more: false,
            forks: self.forks.snapshot(),
            gap: self.min_resume_offset,
        }
    }

    /// A copy for a node that has all publications: only the end of the line, what is committed, and the
    /// sides.
    pub fn metadata_snapshot(&self, channel: &Channel, now: Millis) -> StreamSnapshot {
        let lineage = self.lineage.last().copied().into_iter().collect();
        StreamSnapshot { lineage, entries: vec![], ..self.snapshot(channel, self.last_offset, now) }
    }

    /// Makes a stream of a copy; `None` if the copy begins in the middle of the stream or contradicts itself.
    pub fn from_snapshot(snapshot: StreamSnapshot, now: Millis) -> Option<Self> {
        let first = snapshot.entries.first().map(|entry| entry.publication.offset);
        let contiguous = snapshot.entries.windows(2).all(|pair| {
            pair[0].publication.offset.checked_add(1) == Some(pair[1].publication.offset)
        });
        let ends_at_last_offset =
            snapshot.entries.last().is_none_or(|last| last.publication.offset == snapshot.top);
        // If `after` is above `low`, publications that the sender has are missing at the front.
        if snapshot.lineage.is_empty()
            || !contiguous
            || !ends_at_last_offset
            || snapshot.after > snapshot.low
        {
            return None;
        }
        let mut lineage = snapshot.lineage;
        lineage.drain(..lineage.len().saturating_sub(LINEAGE_LEN_MAX));
        let mut stream = Self {
            options: snapshot.options,
            lineage,
            entries: VecDeque::new(),
            payload_bytes: 0,
            last_offset: snapshot.top,
            // Entries that expired on the way are missing at the front of the copy.
            dropped_upto: first.map_or(snapshot.top, |first| first.saturating_sub(1)),
            committed: 0,
            touched_at: now,
            needs_new_epoch: true,
            forks: Forks::from_snapshot(snapshot.forks),
            min_resume_offset: snapshot.gap,
        };
        stream.committed = snapshot.committed.max(stream.dropped_upto).min(stream.last_offset);
        for entry in snapshot.entries {
            stream.push(Entry::from_snapshot(entry, now), now);
        }
        stream.touched_at = now - snapshot.idle_ms;
        Some(stream)
    }

    /// Takes over what a copy has and this stream lacks. If the two had parted, the line of the higher epoch
    /// becomes the stream. `owner`: the copy comes from the slot's owner, which has told its clients of the
    /// gaps in it.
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
            (snapshot.gap, snapshot.lineage.last().map(|start| start.epoch));
        let (last_offset, theirs_wins) = match (self.last_offset, snapshot.top) {
            (0, 1..) => (0, true),
            (last_offset @ 1.., 0) => (last_offset, false),
            (last_offset, _) => (last_offset, last >= Some(self.epoch())),
        };
        let dropped = if theirs_wins { self.dropped_upto } else { snapshot.low };
        self.forks.union(theirs);
        // Only the publications that the staying line has taken in count here. That line may lack those that
        // the other one has taken in.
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
            self.inherit_gaps(winner, (loser, dropped));
        } else {
            self.min_resume_offset = self.min_resume_offset.max(min_resume_offset);
            self.merge_gaps((&our_state, last_offset), (&their_state, from_owner));
        }
        self.forks.add_merged(&our_state);
        self.forks.add_merged(&their_state);
        self.prune_forks();
        outcome
    }

    fn merge_branch(&mut self, snapshot: StreamSnapshot, now: Millis) -> MergeOutcome {
        let common = self.lineage.iter().rposition(|start| snapshot.lineage.contains(start));
        // An empty line goes, and its epochs become a side. In the lineage, they would begin at different
        // offsets on different nodes, depending on which copies came first.
        if common.is_none() && snapshot.top == 0 && self.last_offset > 0 {
            self.record_fork(&snapshot.lineage, &VecDeque::new(), (0, false));
            return MergeOutcome::Unchanged;
        }
        if common.is_none() && self.last_offset == 0 && snapshot.top > 0 {
            let Some(non_empty) = Self::from_snapshot(snapshot, now) else {
                return MergeOutcome::Incomplete;
            };
            let Self { lineage, .. } = std::mem::replace(self, non_empty);
            self.record_fork(&lineage, &VecDeque::new(), (0, false));
            return MergeOutcome::Extended;
        }
        let theirs = common.map(|index| {
            let shared = self.lineage[index];
            let index = snapshot.lineage.iter().position(|start| *start == shared).unwrap_or(0);
            (index, snapshot.lineage.get(index + 1).map_or(snapshot.top, |next| next.first - 1))
        });
        let ours = common.map(|index| {
            let end = self.lineage.get(index + 1).map_or(self.last_offset, |next| next.first - 1);
            (index, end, index + 1 == self.lineage.len())
        });
        match (ours, theirs) {
            // Their line continues ours, or both end in the same epoch.
            (Some((_, our_end, true)), Some((index, their_end)))
                if our_end <= their_end || index + 1 == snapshot.lineage.len() =>
            {
                let (committed, idle_ms) = (snapshot.committed, snapshot.idle_ms);
                let outcome = self.extend(snapshot, index, now);
                self.touched_at = self.touched_at.max(now - idle_ms);
                self.commit(committed);
                outcome
            }
            // Our line continues theirs.
            (Some((_, our_end, _)), Some((index, their_end)))
                if index + 1 == snapshot.lineage.len() && their_end <= our_end =>
            {
                self.commit(snapshot.committed);
                MergeOutcome::Unchanged
            }
            _ => self.resolve_divergence(snapshot, now),
        }
    }

    fn extend(&mut self, snapshot: StreamSnapshot, shared: usize, now: Millis) -> MergeOutcome {
        if snapshot.top <= self.last_offset && snapshot.lineage.len() == shared + 1 {
            return MergeOutcome::Unchanged;
        }
        if snapshot.after > self.last_offset {
            return MergeOutcome::Incomplete;
        }
        self.needs_new_epoch = true;
        for start in &snapshot.lineage[shared + 1..] {
            self.add_epoch(*start);
        }
        self.options = snapshot.options;
        for entry in snapshot.entries {
            let offset = entry.publication.offset;
            if offset <= self.last_offset {
                continue;
            }
            if offset != self.last_offset + 1 {
                // The publications between have expired at the sender.
                self.clear();
                self.dropped_upto = offset - 1;
                self.committed = self.committed.max(self.dropped_upto);
            }
            self.last_offset = offset;
            self.push(Entry::from_snapshot(entry, now), now);
        }
        if self.last_offset < snapshot.top {
            self.clear();
            (self.last_offset, self.dropped_upto) = (snapshot.top, snapshot.top);
            self.committed = snapshot.top;
        }
        MergeOutcome::Extended
    }

    /// The two had parted: makes the line of the higher epoch the stream, and returns the publications that
    /// only the other line has.
    fn resolve_divergence(&mut self, snapshot: StreamSnapshot, now: Millis) -> MergeOutcome {
        let mut idle_ms = snapshot.idle_ms;
        let theirs_wins = snapshot.lineage.last().is_some_and(|start| start.epoch > self.epoch());
        let (theirs, dropped_upto, entries) = if theirs_wins {
            let Some(branch) = Self::from_snapshot(snapshot, now) else {
                return MergeOutcome::Incomplete;
            };
            let Self { lineage, dropped_upto, entries, forks, touched_at: touched, .. } =
                std::mem::replace(self, branch);
            self.forks = forks;
            idle_ms = now.since(touched);
            (lineage, dropped_upto, entries)
        } else {
            let (lineage, dropped_upto) = (snapshot.lineage, snapshot.low);
            let entries =
                snapshot.entries.into_iter().map(|entry| Entry::from_snapshot(entry, now));
            (lineage, dropped_upto, entries.collect::<VecDeque<_>>())
        };
        // After the time to live, what the other line dropped would have expired anyway: that is no gap.
        let within_ttl = idle_ms < self.options.history_ttl_ms;
        self.record_fork(&theirs, &entries, (dropped_upto, within_ttl));
        let positions = self.positions_by_operation();
        let missing = entries.into_iter().filter(|entry| {
            !positions.contains_key(&entry.operation) && !without(Rule::MergeBothBranches)
        });
        let with_previous = missing.filter_map(|entry| {
            let before = entry.publication.offset.checked_sub(1)?;
            Some((position_in(&theirs, before)?, entry))
        });
        MergeOutcome::Diverged(with_previous.collect())
    }
}
