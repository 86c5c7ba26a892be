//! Distributed tracing of server API publications. A caller passes its trace context in the `traceparent` header.
use std::sync::Arc;

use axum::http::HeaderMap;
use tokio::task_local;

use super::Api;
use orbweb_client::traces::{OpenSpan, TRACEPARENT, TraceContext};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::message::Message;

task_local! {
    /// The trace context of the current request.
    static PARENT_TRACE: Option<TraceContext>;
}

/// Parses the trace context from the request headers.
pub(super) fn from_headers(headers: &HeaderMap) -> Option<TraceContext> {
    TraceContext::parse(headers.get(TRACEPARENT)?.to_str().ok()?)
}

/// Runs a request with this trace context.
pub(super) async fn scope<T>(parent: Option<TraceContext>, request: impl Future<Output = T>) -> T {
    PARENT_TRACE.scope(parent, request).await
}

impl Api {
    /// Starts a span for a message if the caller has requested tracing or the message is sampled. Without the header,
    /// the trace context may come from the message's tags.
    pub(super) fn start_span(
        &self,
        channel: &Channel,
        message: &mut Arc<Message>,
    ) -> Option<Box<OpenSpan>> {
        if !self.tracer.is_enabled() {
            return None;
        }
        let parent = PARENT_TRACE.try_with(|parent| *parent).ok().flatten();
        let tag = || message.tags.get(TRACEPARENT).and_then(|tag| TraceContext::parse(tag));
        let span = self.tracer.start_publish_span(parent.or_else(tag), channel)?;
        span.inject(message);
        Some(span)
    }
}
