//! Applies a user's record to a connection: revoked tokens, stored subscriptions and attributes.
use crate::mutant::{Rule, is_disabled};
use crate::refusals::Cause;
use orbweb_delivery::event::Recover;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::user::UserState;

use super::auth::MAY_BE_REVOKED;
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
        self.auth.record_loss(user, ctx);
        self.apply_subscriptions(user, ctx, effects);
        if effects.close.is_none() {
            self.apply_attributes(user, ctx, effects);
            self.continue_connect(ctx, effects);
        }
    }

    /// Applies a loss of revocations that the first state of the record reports. Returns whether the connect or
    /// sign-in may continue.
    pub(super) fn admit_despite_loss(
        &mut self,
        user: &UserState,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> bool {
        self.auth.record_loss(user, ctx);
        let is_logging_in = matches!(self.phase, Phase::Connecting(_) | Phase::SigningIn(_));
        if !is_logging_in || user.loss_age_ms().is_none() {
            return true;
        }

        // A one-way client presents its subscription tokens with the connect command.
        let grants = self.subscriptions.all.iter().filter_map(|(_, it)| it.grant.as_ref());
        let mut tokens = grants.filter_map(|grant| grant.credentials.as_deref());
        if !self.auth.may_be_revoked(&self.auth.credentials)
            && !tokens.any(|token| self.auth.may_be_revoked(token))
        {
            return true;
        }

        self.fail_login(ErrorCode::TokenExpired, MAY_BE_REVOKED, Cause::TokenRevoked, ctx, effects);
        false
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
        let removed = self.assignments.sync_with_record(user);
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
