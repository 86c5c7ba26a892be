//! Applies a user's record to a connection: revoked tokens, stored subscriptions and attributes.
use crate::mutant::{Rule, is_disabled};
use orbweb_delivery::event::Recover;
use orbweb_protocol::user::UserState;

use super::one_way::start_position;
use super::{Context, Effects, Phase, Session, Start};

impl Session {
    /// Applies a change of the record.
    pub(crate) fn apply_record(
        &mut self,
        user: &UserState,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        self.apply_subscriptions(user, ctx, effects);
        if effects.close.is_none() {
            self.apply_attributes(user, ctx, effects);
            self.continue_connect(ctx, effects);
        }
    }

    /// Applies the record's revocations, and starts and ends server-side subscriptions to match it. Subscriptions from the
    /// token and client-side subscriptions are unaffected.
    pub(super) fn apply_subscriptions(
        &mut self,
        user: &UserState,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let Some(channels) = user.channels() else { return };
        self.apply_revocations(user.revoked(), ctx, effects);
        if effects.close.is_some() {
            return;
        }

        let knew_record = std::mem::replace(&mut self.knows_record, true);
        let mut client_positions = match &mut self.phase {
            Phase::Connecting(connecting) => connecting.awaits_record.take().unwrap_or_default(),
            _ => Default::default(),
        };
        let removed = self.assignments.sync_with_record(channels);
        self.remove_server_side(removed, ctx, effects);

        for channel in channels {
            let from = client_positions
                .remove(channel)
                .unwrap_or_else(|| start_position(self.sse_cursor.as_deref(), channel, None));
            // A new page loads its state itself. Any other client has missed the start of this subscription.
            let is_missed = (knew_record || from != Recover::No)
                && !self.assignments.is_in_record(channel)
                && !is_disabled(Rule::StartStoredSubscription);
            let start =
                user.start(channel).filter(|_| is_missed).map_or(Start::Client, Start::Stored);
            if self.assignments.add_from_record(channel) {
                self.start_server_side(channel, None, from, start, ctx, effects);
            }
        }
    }
}
