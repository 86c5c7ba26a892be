//! Follows publications of the server API. A caller that records a trace names it by the header `traceparent`.
use std::sync::Arc;

use axum::http::HeaderMap;
use tokio::task_local;

use super::Api;
use crate::protocol::channel::Channel;
use crate::protocol::message::Message;
use crate::traces::{OpenSpan, TRACEPARENT, TraceContext};

task_local! {
    /// The trace to which the present request belongs.
    static PARENT_TRACE: Option<TraceContext>;
}

/// The trace that the headers of a request name.
pub(super) fn from_headers(headers: &HeaderMap) -> Option<TraceContext> {
    TraceContext::parse(headers.get(TRACEPARENT)?.to_str().ok()?)
}

/// Handles a request as a part of this trace.
pub(super) async fn scope<T>(parent: Option<TraceContext>, request: impl Future<Output = T>) -> T {
    PARENT_TRACE.scope(parent, request).await
}

impl Api {
    /// Begins to follow a message, if its caller has asked for that or if it is the turn of one. A caller without that
    /// header may have put the context into the message's tags.
    pub(super) fn start_span(
        &self,
        channel: &str,
        message: &mut Arc<Message>,
    ) -> Option<Box<OpenSpan>> {
        if !self.tracer.is_enabled() {
            return None;
        }
        let parent = PARENT_TRACE.try_with(|parent| *parent).ok().flatten();
        let tag = || message.tags.get(TRACEPARENT).and_then(|tag| TraceContext::parse(tag));
        let span =
            self.tracer.start_publish_span(parent.or_else(tag), &Channel::parse(channel).ok()?)?;
        span.inject(message);
        Some(span)
    }
}
