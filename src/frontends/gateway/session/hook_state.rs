//! Tracks a session's hook calls and the client commands that wait for them. When a response arrives, the shard replays
//! the command, and the session then uses the response.
//!
//! Later commands wait, too, because SDKs rely on ordering. There are two exceptions: pongs, and subscribe commands for
//! other channels while only subscribe commands are pending. A browser client subscribes to many channels at startup,
//! and would otherwise wait for each hook call in sequence.
use std::borrow::Cow;
use std::sync::Arc;

use tokio::task::AbortHandle;

use orbweb_centrifuge::{Commands, Format};
use orbweb_client::traces::{OpenSpan, TraceContext};
use orbweb_config::ClientLimits;
use orbweb_hooks::{Backend, ClientHeaders, Decision, HookRequest, HookResult};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_runtime::memory::{MemoryBudget, MemoryTracker};

use super::hook_fields::HookFields;
use super::hooks::BackendDecision;
use super::{BackendCall, CallSubject, CommandRefusal, Context, Effects};
use crate::deferred::{HOOK_QUEUE_BYTES, append, batch_end};

/// The hook state of one session. Allocated only while the client needs hooks.
#[derive(Debug, Default)]
pub(crate) struct HookState(Option<Box<Inner>>);

/// The lazily allocated part of [`HookState`].
#[derive(Debug, Default)]
struct Inner {
    /// The HTTP headers that hook calls pass on to the backend.
    headers: Option<Box<ClientHeaders>>,
    /// Accounts for the memory of the headers.
    header_memory: Option<MemoryTracker>,
    /// The raw bytes of the command being executed, and its hook response if that has arrived.
    current: Vec<u8>,
    response: Option<HookResult>,
    /// The span of the command, if it is a traced publication.
    span: Option<Box<OpenSpan>>,
    /// The trace context in the hook response for the current command.
    trace: Option<TraceContext>,
    /// The commands with a hook call in flight.
    pending: Vec<PendingCommand>,
    /// The commands queued behind the pending ones.
    queued: Vec<u8>,
    /// The number of the most recently suspended command.
    last_number: u32,
}

#[derive(Debug)]
struct PendingCommand {
    number: u32,
    command: Vec<u8>,
    /// The channel of a subscribe command.
    channel: Option<String>,
    span: Option<Box<OpenSpan>>,
    task: Option<AbortOnDrop>,
}

/// The task that waits for a hook response. Dropping this cancels the task, and a call that is still queued is never
/// sent.
#[derive(Debug)]
struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Inner {
    /// Charges the headers to the memory budget for clients.
    fn track_header_memory(&mut self, memory: &MemoryBudget) {
        self.header_memory =
            self.headers.as_ref().map(|headers| memory.charge_clients(headers.bytes()));
    }

    /// Suspends the current command. Returns the number that matches it with its response.
    fn suspend(&mut self, channel: Option<String>) -> u32 {
        self.last_number = self.last_number.wrapping_add(1);
        let (number, command) = (self.last_number, std::mem::take(&mut self.current));
        let span = self.span.take();
        self.pending.push(PendingCommand { number, command, channel, span, task: None });
        number
    }

    /// Whether there are no headers and no pending commands.
    fn is_idle(&self) -> bool {
        self.headers.is_none() && self.pending.is_empty()
    }

    /// Whether a command may execute before the pending ones.
    fn can_overtake(&self, format: Format, command: &[u8]) -> bool {
        if command.trim_ascii() == format.ping() {
            return true;
        }
        let is_subscribe = |pending: &PendingCommand| pending.channel.is_some();
        if !self.queued.is_empty() || !self.pending.iter().all(is_subscribe) {
            return false;
        }
        let channel =
            HookFields::parse(format, command).channel.map(|channel| channel.into_owned());
        channel.is_some() && self.pending.iter().all(|pending| pending.channel != channel)
    }
}

impl HookState {
    /// Stores the handshake headers to forward to backends.
    pub(crate) fn set_headers(
        &mut self,
        headers: Option<Box<ClientHeaders>>,
        memory: &MemoryBudget,
    ) {
        if headers.is_some() {
            let inner = self.0.get_or_insert_default();
            inner.headers = headers;
            inner.track_header_memory(memory);
        }
    }

    /// The method name, if the current command is a Protobuf RPC with a payload.
    pub(super) fn binary_rpc_method(&self, format: Format) -> Option<String> {
        let command = &self.0.as_ref().filter(|_| format == Format::Protobuf)?.current;
        let HookFields { data, method, .. } = HookFields::parse(format, command);
        method.filter(|_| !data.is_empty()).map(Cow::into_owned)
    }

    /// Gets a backend's decision on the current command. `None` = don't execute the command now: it is suspended until
    /// the response arrives, or the response was an error that the client has received.
    pub(super) fn call_hook(
        &mut self,
        id: u32,
        backend: &Arc<Backend>,
        hook_request: HookRequest<'_>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<Option<BackendDecision>, CommandRefusal> {
        let inner = self.0.get_or_insert_default();
        if let Some(response) = inner.response.take() {
            inner.trace = match &response {
                Ok(Decision::Allowed(_, trace)) => *trace,
                _ => None,
            };
            return effects.apply_hook_response(id, backend, response);
        }
        let command = std::mem::take(&mut inner.current);
        let HookFields { data, headers, channel, .. } =
            HookFields::parse(effects.wire.format(), &command);
        if !headers.is_empty() {
            ctx.rules.hooks.add_emulated_headers(&headers, &mut inner.headers);
            inner.track_header_memory(&ctx.rules.memory);
        }
        let trace = inner.span.as_ref().map(|span| span.context());
        let hook_request = HookRequest { data, trace, ..hook_request };
        let call = backend.prepare(&hook_request, inner.headers.as_deref());
        let call =
            call.map_err(|error| CommandRefusal::new(ErrorCode::BadRequest, error.to_string()))?;
        let channel = channel.map(Cow::into_owned);
        inner.current = command;
        let subject = CallSubject::Command(inner.suspend(channel));
        effects.backend_calls.push(BackendCall { backend: backend.clone(), call, subject });
        Ok(None)
    }

    /// The client headers to forward to backends.
    pub(super) fn headers(&self) -> Option<&ClientHeaders> {
        self.0.as_ref()?.headers.as_deref()
    }

    /// Takes the span of the current command, if the command was suspended for a hook call.
    pub(super) fn take_span(&mut self) -> Option<Box<OpenSpan>> {
        self.0.as_mut()?.span.take()
    }

    /// The span of a publication after the hook has responded. If the backend returned another trace context, the
    /// publication continues in that trace.
    pub(super) fn span_after_response(
        &mut self,
        channel: &Channel,
        ctx: Context<'_>,
    ) -> Option<Box<OpenSpan>> {
        let (span, backend_trace) = (self.take_span(), self.0.as_mut()?.trace.take());
        let is_other = |it: &TraceContext| {
            span.as_ref().is_none_or(|span| span.context().trace_id != it.trace_id)
        };
        let other = backend_trace.filter(is_other);
        match other.and_then(|other| ctx.rules.tracer.start_publish_span(Some(other), channel)) {
            Some(new_span) => {
                if let Some(span) = span {
                    span.end(false);
                }
                Some(new_span)
            }
            None => span,
        }
    }

    /// Stores the span of the current command during the hook call.
    pub(super) fn store_span(&mut self, span: Option<Box<OpenSpan>>) {
        if span.is_some() {
            self.0.get_or_insert_default().span = span;
        }
    }

    /// Whether any command has a hook call in flight.
    pub(crate) fn has_pending(&self) -> bool {
        self.0.as_ref().is_some_and(|inner| !inner.pending.is_empty())
    }

    /// The memory of the pending and queued commands, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let Some(inner) = &self.0 else { return 0 };
        let pending = inner.pending.iter().map(|pending| pending.command.capacity());
        pending.sum::<usize>() + inner.queued.capacity()
    }

    /// Whether any command is pending or queued.
    pub(super) fn has_waiting_commands(&self) -> bool {
        let inner = self.0.as_ref();
        inner.is_some_and(|inner| !inner.pending.is_empty() || !inner.queued.is_empty())
    }

    /// Whether the hook response for the next command has arrived.
    pub(crate) fn has_response(&self) -> bool {
        self.0.as_ref().is_some_and(|inner| inner.response.is_some())
    }

    /// Whether a command must queue behind the pending ones.
    pub(crate) fn must_wait(&self, command: &[u8], format: Format, limits: &ClientLimits) -> bool {
        let Some(inner) = self.0.as_ref().filter(|inner| !inner.pending.is_empty()) else {
            return false;
        };
        let bytes: usize = inner.pending.iter().map(|pending| pending.command.len()).sum();
        let full =
            inner.pending.len() >= limits.requests() || bytes > limits.buffered_command_bytes();
        inner.response.is_none() && (full || !inner.can_overtake(format, command))
    }

    /// Stores the command that is about to execute, because a hook may need it.
    pub(crate) fn set_current_command(&mut self, command: &[u8]) {
        if !self.has_response() {
            self.0.get_or_insert_default().current = command.to_vec();
        }
    }

    /// Clears the executed command, and its hook response if that is unused. A response stays unused if the
    /// configuration has changed.
    pub(super) fn clear_current_command(&mut self) {
        if let Some(inner) = &mut self.0 {
            (inner.current, inner.response, inner.span) = (Vec::new(), None, None);
        }
        // Queued commands are behind a pending command, or are about to be dequeued.
        self.0.take_if(|inner| inner.is_idle() && inner.queued.is_empty());
    }

    /// Queues the commands of a frame from offset `start`, up to the queue's capacity. Returns the offset of the first
    /// command that wasn't queued. `parser` has already parsed the first command.
    pub(crate) fn enqueue(
        &mut self,
        frame: &[u8],
        start: usize,
        parser: Commands<'_>,
        format: Format,
    ) -> usize {
        let inner = self.0.get_or_insert_default();
        if inner.queued.len() >= HOOK_QUEUE_BYTES {
            return start;
        }
        let end = batch_end(frame, start, parser);
        append(&mut inner.queued, frame.get(start..end).unwrap_or_default(), format);
        end
    }

    /// Whether any commands are queued. Later commands must stay behind them.
    pub(crate) fn has_queued(&self) -> bool {
        self.0.as_ref().is_some_and(|inner| !inner.queued.is_empty())
    }

    /// Stores the handle of the task that waits for a command's hook response.
    pub(crate) fn set_task(&mut self, number: u32, task: AbortHandle) {
        let mut pending = self.0.iter_mut().flat_map(|inner| &mut inner.pending);
        if let Some(pending) = pending.find(|pending| pending.number == number) {
            pending.task = Some(AbortOnDrop(task));
        }
    }

    /// Stores the hook response for a command, and returns the command for replay.
    pub(crate) fn resume(&mut self, number: u32, response: HookResult) -> Option<Vec<u8>> {
        let inner = self.0.as_mut()?;
        let index = inner.pending.iter().position(|pending| pending.number == number)?;
        let PendingCommand { command, span, .. } = inner.pending.remove(index);
        (inner.response, inner.span) = (Some(response), span);
        Some(command)
    }

    /// Takes the queued commands, if no command is pending.
    pub(crate) fn take_queued(&mut self) -> Vec<u8> {
        let inner = self.0.as_mut().filter(|inner| inner.pending.is_empty());
        inner.map(|inner| std::mem::take(&mut inner.queued)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_centrifuge::json_commands;

    #[test]
    fn a_response_dequeues_a_bounded_number_of_commands() {
        let mut state = HookState::default();
        let text = "{\"id\":1,\"ping\":{}}\n".repeat(100_000);
        let (mut start, mut chunks) = (0, 0);
        while start < text.len() {
            let mut parser = json_commands(&text[start..]);
            assert!(parser.next().is_some_and(|command| command.is_ok()), "a complete command");
            let end = start + state.enqueue(&text.as_bytes()[start..], 0, parser, Format::Json);
            let dequeued = state.take_queued();
            assert!(dequeued.len() <= HOOK_QUEUE_BYTES, "{} bytes", dequeued.len());
            assert_eq!(dequeued.trim_ascii(), text.as_bytes()[start..end].trim_ascii());
            (start, chunks) = (end, chunks + 1);
        }
        assert!(chunks < 40, "{chunks} chunks");
    }
}
