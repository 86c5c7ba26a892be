//! An HTTP body wrapper that reports the end of a request or response body.
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};

/// A body that calls a callback once: after its last frame, or when it is dropped.
pub(super) struct NotifyOnEnd<B, F: FnOnce()> {
    body: B,
    on_end: Option<F>,
}

impl<B, F: FnOnce()> NotifyOnEnd<B, F> {
    pub(super) fn new(body: B, on_end: F) -> Self {
        Self { body, on_end: Some(on_end) }
    }

    fn notify(&mut self) {
        if let Some(on_end) = self.on_end.take() {
            on_end();
        }
    }
}

impl<B: Body<Data = Bytes> + Unpin, F: FnOnce() + Unpin> Body for NotifyOnEnd<B, F> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let next = Pin::new(&mut self.body).poll_frame(context);
        if matches!(next, Poll::Ready(None)) || self.body.is_end_stream() {
            self.notify();
        }
        next
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl<B, F: FnOnce()> Drop for NotifyOnEnd<B, F> {
    fn drop(&mut self) {
        self.notify();
    }
}
