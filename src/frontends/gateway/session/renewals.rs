//! Calls refresh hooks to renew expired connections and subscriptions, without involving the client. Without a refresh
//! hook, whatever a backend granted expires on time. SDKs then reconnect or resubscribe, and the backend decides again.
use std::sync::Arc;

use orbweb_hooks::{Backend, Decision, HookRequest, HookResult};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::DisconnectCode;

use super::hooks::check_hook_result;
use super::{BackendCall, CallSubject, Context, Effects, Session};
use crate::rules::Rules;
use crate::token::hook_results::{RefreshHookResult, parse_refresh_result};
use crate::token::{Grant, TokenError};

/// The extension that applies when a refresh hook fails and is configured to be skipped on failure.
const GRACE_SECONDS: u64 = 60;

impl Session {
    /// Everything that a backend can renew, with the time of the next call, in seconds since the Unix epoch.
    fn renewals(&self, rules: &Rules) -> impl Iterator<Item = (CallSubject, u64)> {
        let subscriptions = self.subscriptions.all.iter().filter_map(|(channel, subscription)| {
            let lifetime = &subscription.grant.as_ref()?.lifetime;
            Some((CallSubject::Subscription(channel.clone()), lifetime))
        });
        let all =
            std::iter::once((CallSubject::Connection, &self.auth.lifetime)).chain(subscriptions);
        let scheduled =
            all.filter_map(|(subject, lifetime)| Some((subject, lifetime.next_renewal()?)));
        scheduled.filter(|(subject, _)| rules.refresh_backend(subject).is_some())
    }

    /// When the next refresh hook call is due, in seconds since the Unix epoch.
    pub(crate) fn next_renewal(&self, rules: &Rules) -> Option<u64> {
        if rules.hooks.is_empty() || !self.is_connected() {
            return None;
        }
        self.renewals(rules).map(|(_, at)| at).min()
    }

    /// Calls the refresh hooks for everything that is due.
    pub(crate) fn request_renewals(&mut self, ctx: Context<'_>, effects: &mut Effects) {
        let (now, client) = (ctx.unix_seconds(), self.info.client.to_string());
        let due: Vec<_> = self.renewals(ctx.rules).filter(|(_, at)| *at <= now).collect();
        for (subject, _) in due {
            let Some(backend) = ctx.rules.refresh_backend(&subject) else { continue };
            let hook_request = HookRequest {
                client: &client,
                user: Some(&self.info.user),
                transport: effects.wire.transport(),
                protocol: effects.wire.protocol(),
                channel: subject.channel().map_or("", Channel::as_str),
                meta: self.auth.credentials.meta(),
                idempotent: true,
                ..HookRequest::default()
            };
            let Ok(call) = backend.prepare(&hook_request, self.hooks.headers()) else { continue };
            let lifetime = match subject.channel() {
                Some(channel) => self.subscriptions.lifetime_mut(channel),
                None => Some(&mut self.auth.lifetime),
            };
            if let Some(lifetime) = lifetime {
                lifetime.record_renewal_attempt(now);
            }
            effects.backend_calls.push(BackendCall { backend: backend.clone(), call, subject });
        }
        effects.expiry_changed = true;
    }

    /// Handles a refresh hook's response for the connection or a subscription.
    pub(crate) fn handle_renewal(
        &mut self,
        subject: &CallSubject,
        response: HookResult,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let Some(backend) = ctx.rules.refresh_backend(subject) else { return };
        let renewal = match response {
            Ok(Decision::Allowed(Some(result), _)) => {
                let renewal = check_hook_result(backend, parse_refresh_result(result.get())).ok();
                let ignored_fields = renewal.iter().flat_map(|renewal| &renewal.warning);
                for reason in ignored_fields {
                    backend.log_ignored(reason);
                }
                renewal
            }
            // A response without a result doesn't renew anything.
            Ok(_) => Some(RefreshHookResult { expired: true, ..RefreshHookResult::default() }),
            Err(_) => None,
        };
        let skipped = || {
            let expires_at = Some(ctx.unix_seconds() + GRACE_SECONDS);
            backend
                .is_skipped_on_failure()
                .then(|| RefreshHookResult { expires_at, ..RefreshHookResult::default() })
        };
        // A failed call is retried until the grace period is over.
        let Some(renewal) = renewal.or_else(skipped) else { return };
        effects.expiry_changed = true;
        match subject.channel() {
            Some(channel) if renewal.expired => self.expire_subscription(channel, ctx, effects),
            None if renewal.expired => effects.close = Some(DisconnectCode::Expired),
            channel => self.apply_renewal(channel, renewal, ctx, effects),
        }
    }

    /// Renews a subscription, or the connection if there is no channel.
    fn apply_renewal(
        &mut self,
        channel: Option<&Channel>,
        renewal: RefreshHookResult,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let presence_before =
            renewal.info.is_some().then(|| self.subscriptions.presence_infos(&self.info, ctx));
        if let Some((channel, filter)) = channel.zip(renewal.filter) {
            let grant = self.subscriptions.all.get(channel).and_then(|it| it.grant.as_deref());
            let grant = Grant { filter: Some(filter), ..grant.cloned().unwrap_or_default() };
            self.subscriptions.update_grant(
                channel,
                Some(Box::new(grant)),
                self.info.client,
                ctx,
                effects,
            );
        }
        let (lifetime, info) = match channel {
            Some(channel) => {
                let subscription = self.subscriptions.all.get_mut(channel);
                let Some(grant) = subscription.and_then(|it| it.grant.as_mut()) else { return };
                (&mut grant.lifetime, &mut grant.info)
            }
            None => {
                if let Some(meta) = renewal.meta {
                    self.auth.credentials.meta = Some(ctx.rules.memory.track_client_bytes(meta));
                }
                (&mut self.auth.lifetime, &mut self.info.conn_info)
            }
        };
        lifetime.renew(renewal.expires_at);
        if let Some((new, presence_before)) = renewal.info.zip(presence_before) {
            *info = ctx.rules.memory.track_client_bytes(new);
            self.subscriptions.update_presence(&presence_before, &self.info, ctx, effects);
        }
    }
}

impl CallSubject {
    /// The channel of a subscription.
    fn channel(&self) -> Option<&Channel> {
        match self {
            Self::Subscription(channel) => Some(channel),
            Self::Command(_) | Self::Connection => None,
        }
    }
}

impl Rules {
    /// The backend that renews a connection or a subscription.
    fn refresh_backend(&self, subject: &CallSubject) -> Option<&Arc<Backend>> {
        let Some(channel) = subject.channel() else { return self.hooks.refresh() };
        self.hooks.get(&self.channels.of(channel)?.sub_refresh_hook)
    }

    /// Whether a backend renews expired subscriptions to this channel.
    pub(super) fn has_sub_refresh_hook(&self, channel: &Channel) -> bool {
        let namespace = self.channels.of(channel);
        namespace.is_some_and(|it| self.hooks.get(&it.sub_refresh_hook).is_some())
    }
}

impl Context<'_> {
    /// Rejects an expiry time from a backend that is in the past. Without a refresh hook, it would put the client in a
    /// reconnect loop.
    pub(super) fn check_hook_expiry(
        self,
        expires_at: Option<u64>,
        renewable: bool,
    ) -> Result<(), TokenError> {
        let ago = expires_at
            .filter(|_| !renewable)
            .and_then(|expires_at| self.unix_seconds().checked_sub(expires_at));
        match ago {
            Some(ago) => Err(TokenError::Claim(format!("expire_at was {ago} s ago"))),
            None => Ok(()),
        }
    }
}
