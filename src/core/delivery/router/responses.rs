//! Dispatches the response to each query to the submodule that sent the query.
use super::queries::{PendingQuery, Purpose};
use super::{Context, Router};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{Response, Subscribed};

impl Router {
    pub(super) fn handle_response(
        &mut self,
        from: Incarnation,
        number: u64,
        response: Response,
        context: &mut Context<'_>,
    ) {
        let Some(pending) = self.queries.match_response(number, from, &response, context) else {
            return;
        };
        if let Response::Subscribed(Subscribed { position, recovered, replay, .. }) = &response
            && matches!(pending.purpose, Purpose::Subscribe { .. })
            && !self.subscriptions.can_start_at(&pending.to, *position)
        {
            // The other local subscribers are at a different position. They must catch up first.
            pending.retry_soon(context.now);
            pending.start_at(position.filter(|_| !recovered && replay.is_none()));
            let (slot, channel) = (pending.to.slot, pending.to.channel.clone());
            return self.subscriptions.catch_up(slot, &channel, &mut self.queries, context);
        }
        let is_presence = matches!(response, Response::Presence(_));
        if let Some(pending) = self.queries.remove(number) {
            self.dispatch_response(number, pending, response, context);
        }
        if is_presence {
            self.reads.repair_members(&mut self.subscriptions, &mut self.queries, context);
        }
        self.apply_waits.advance(&self.subscriptions.interests, &mut self.queries, context);
        self.control.advance(&self.subscriptions.interests, context);
    }

    /// Completes unanswered queries as if the owner had returned an internal error.
    pub(super) fn fail_queries(&mut self, numbers: Vec<u64>, context: &mut Context<'_>) {
        for number in numbers {
            if let Some(pending) = self.queries.remove(number) {
                self.dispatch_response(
                    number,
                    pending,
                    Response::Failed(ErrorCode::Internal),
                    context,
                );
            }
        }
    }

    fn dispatch_response(
        &mut self,
        number: u64,
        pending: PendingQuery,
        response: Response,
        context: &mut Context<'_>,
    ) {
        let (subscriptions, queries) = (&mut self.subscriptions, &mut self.queries);
        match pending.purpose {
            Purpose::Read(_) => {
                let response = subscriptions.sync_members(&pending, response, context);
                self.reads.handle_response(number, pending, response, queries, context);
            }
            Purpose::Subscribe { client, started } => {
                subscriptions
                    .handle_response(client, started, pending.to, response, queries, context);
            }
            Purpose::CatchUp => {
                subscriptions.handle_catch_up(number, pending.to, response, queries, context);
            }
            Purpose::User => {
                subscriptions.handle_user_response(number, pending.to, response, queries, context)
            }
            Purpose::Reply(request) => context.reply(request, response.into()),
            Purpose::AwaitApplied { request, channel } => {
                self.apply_waits.handle_requesters(
                    request,
                    pending.to.channel,
                    channel,
                    response,
                    context,
                );
            }
            Purpose::Control { request, command } => {
                self.control.handle_requesters(request, command, response, context);
            }
            Purpose::Record(remote_id) => {
                self.apply_waits.handle_record(
                    remote_id,
                    response,
                    subscriptions,
                    queries,
                    context,
                );
            }
            Purpose::UnsubscribeBarrier(remote_id) => {
                self.apply_waits.handle_unsubscribe_barrier(remote_id, &response, context)
            }
        }
    }
}
