//! The questions of a session to backends, and the commands of its client that wait for the answers. When an answer has
//! come, the shard carries out the same command again, and this time the session knows the answer.
//!
//! Everything that the client sends behind such a command waits, too, because SDKs rely on the order. There are two
//! exceptions: answers to pings, and subscribe commands for other channels while only such commands wait. A page that
//! opens subscribes to many channels at once, and would otherwise wait for one answer after the other.
use std::borrow::Cow;
use std::sync::Arc;

use tokio::task::AbortHandle;

use crate::config::ClientLimits;
use crate::hooks::{Backend, ClientHeaders, Decision, HookRequest, HookResult};
use crate::memory::{MemoryBudget, MemoryTracker};
use crate::protocol::channel::Channel;
use crate::protocol::client::{Commands, Format};
use crate::protocol::codes::ErrorCode;
use crate::traces::{OpenSpan, TraceContext};

use super::hook_fields::HookFields;
use super::hooks::{BackendCall, BackendDecision, CallSubject};
use super::{CommandRefusal, Context, Effects};
use crate::gateway::deferred::{HOOK_QUEUE_BYTES, append, batch_end};

/// See the module. Empty unless a backend has a word about the client.
#[derive(Debug, Default)]
pub(in crate::gateway) struct HookState(Option<Box<Inner>>);

/// Everything that a session has for backends.
#[derive(Debug, Default)]
struct Inner {
    /// The client's headers.
    headers: Option<Box<ClientHeaders>>,
    /// The memory that they take.
    header_memory: Option<MemoryTracker>,
    /// The command that is being carried out, as it came, and the answer about it if that is there.
    current: Vec<u8>,
    response: Option<HookResult>,
    /// The span of the command, if it is a publication that is followed.
    span: Option<Box<OpenSpan>>,
    /// The trace that the answer about the present command has named.
    trace: Option<TraceContext>,
    /// The commands about which a backend is asked.
    pending: Vec<PendingCommand>,
    /// The commands behind them.
    queued: Vec<u8>,
    /// Counts the commands about which a backend was asked.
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

/// The task that waits for an answer. With it ends the wish for the answer, and a call that isn't on its way is never
/// sent.
#[derive(Debug)]
struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Inner {
    /// Counts the headers as memory that the client takes.
    fn track_header_memory(&mut self, memory: &MemoryBudget) {
        self.header_memory =
            self.headers.as_ref().map(|headers| memory.charge_clients(headers.bytes()));
    }

    /// Lets the present command wait. Returns the number by which its answer finds it.
    fn suspend(&mut self, channel: Option<String>) -> u32 {
        self.last_number = self.last_number.wrapping_add(1);
        let (number, command) = (self.last_number, std::mem::take(&mut self.current));
        let span = self.span.take();
        self.pending.push(PendingCommand { number, command, channel, span, task: None });
        number
    }

    /// Whether there is nothing to keep.
    fn is_idle(&self) -> bool {
        self.headers.is_none() && self.pending.is_empty()
    }

    /// Whether a command may be carried out before those that wait.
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
    /// Keeps the headers of the handshake for backends.
    pub(in crate::gateway) fn set_headers(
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

    /// The method that the present command calls with bytes, if it is in Protobuf and does so.
    pub(super) fn binary_rpc_method(&self, format: Format) -> Option<String> {
        let command = &self.0.as_ref().filter(|_| format == Format::Protobuf)?.current;
        let HookFields { data, method, .. } = HookFields::parse(format, command);
        method.filter(|_| !data.is_empty()).map(Cow::into_owned)
    }

    /// The word of a backend about the present command. `None` = the command isn't to be carried out now: it waits
    /// for the answer, or the answer was an error, which the client has been told.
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

    /// The client's headers, for backends.
    pub(super) fn headers(&self) -> Option<&ClientHeaders> {
        self.0.as_ref()?.headers.as_deref()
    }

    /// The span of the present command, if it waited for a backend.
    pub(super) fn take_span(&mut self) -> Option<Box<OpenSpan>> {
        self.0.as_mut()?.span.take()
    }

    /// The span of a publication about which a backend has answered. If the backend has named another trace, the
    /// publication goes on as a part of that.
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
                span.into_iter().for_each(|span| span.end(false));
                Some(new_span)
            }
            None => span,
        }
    }

    /// Keeps the span of the present command while a backend is asked about it.
    pub(super) fn store_span(&mut self, span: Option<Box<OpenSpan>>) {
        if span.is_some() {
            self.0.get_or_insert_default().span = span;
        }
    }

    /// Whether a command waits for a backend.
    pub(in crate::gateway) fn has_pending(&self) -> bool {
        self.0.as_ref().is_some_and(|inner| !inner.pending.is_empty())
    }

    /// Bytes of the commands that wait for a backend, or behind one that does.
    pub(in crate::gateway) fn bytes(&self) -> usize {
        let Some(inner) = &self.0 else { return 0 };
        let pending = inner.pending.iter().map(|pending| pending.command.capacity());
        pending.sum::<usize>() + inner.queued.capacity()
    }

    /// Whether any command waits for a backend, or behind one that does.
    pub(super) fn has_waiting_commands(&self) -> bool {
        let inner = self.0.as_ref();
        inner.is_some_and(|inner| !inner.pending.is_empty() || !inner.queued.is_empty())
    }

    /// Whether the answer about the next command is there.
    pub(in crate::gateway) fn has_response(&self) -> bool {
        self.0.as_ref().is_some_and(|inner| inner.response.is_some())
    }

    /// Whether a command must wait because others do.
    pub(in crate::gateway) fn must_wait(
        &self,
        command: &[u8],
        format: Format,
        bounds: &ClientLimits,
    ) -> bool {
        let Some(inner) = self.0.as_ref().filter(|inner| !inner.pending.is_empty()) else {
            return false;
        };
        let bytes: usize = inner.pending.iter().map(|pending| pending.command.len()).sum();
        let full =
            inner.pending.len() >= bounds.requests() || bytes > bounds.buffered_command_bytes();
        inner.response.is_none() && (full || !inner.can_overtake(format, command))
    }

    /// Notes the command that is about to be carried out, because a backend may have to see it.
    pub(in crate::gateway) fn set_current_command(&mut self, command: &[u8]) {
        if !self.has_response() {
            self.0.get_or_insert_default().current = command.to_vec();
        }
    }

    /// Forgets the command that was carried out, with an answer that it didn't need. That happens if the
    /// configuration has changed.
    pub(super) fn clear_current_command(&mut self) {
        if let Some(inner) = &mut self.0 {
            (inner.current, inner.response, inner.span) = (Vec::new(), None, None);
        }
        // Commands that are held wait for one that is pending, or are about to be released.
        self.0.take_if(|inner| inner.is_idle() && inner.queued.is_empty());
    }

    /// Keeps commands of a frame behind those that wait: from `start` on, as many as there is room for. Returns where
    /// the others begin. `stream` has read the first.
    pub(in crate::gateway) fn enqueue(
        &mut self,
        frame: &[u8],
        start: usize,
        stream: Commands<'_>,
        format: Format,
    ) -> usize {
        let inner = self.0.get_or_insert_default();
        if inner.queued.len() >= HOOK_QUEUE_BYTES {
            return start;
        }
        let end = batch_end(frame, start, stream);
        append(&mut inner.queued, frame.get(start..end).unwrap_or_default(), format);
        end
    }

    /// Whether commands are kept behind those that wait. Later ones must stay behind them.
    pub(in crate::gateway) fn has_queued(&self) -> bool {
        self.0.as_ref().is_some_and(|inner| !inner.queued.is_empty())
    }

    /// Notes the task that waits for the answer about a command.
    pub(in crate::gateway) fn set_task(&mut self, number: u32, task: AbortHandle) {
        let mut pending = self.0.iter_mut().flat_map(|inner| &mut inner.pending);
        if let Some(pending) = pending.find(|pending| pending.number == number) {
            pending.task = Some(AbortOnDrop(task));
        }
    }

    /// Takes the answer about a command. Returns the command, which can now be carried out.
    pub(in crate::gateway) fn resume(
        &mut self,
        number: u32,
        response: HookResult,
    ) -> Option<Vec<u8>> {
        let inner = self.0.as_mut()?;
        let index = inner.pending.iter().position(|pending| pending.number == number)?;
        let PendingCommand { command, span, .. } = inner.pending.remove(index);
        (inner.response, inner.span) = (Some(response), span);
        Some(command)
    }

    /// The commands that needn't wait any more.
    pub(in crate::gateway) fn take_queued(&mut self) -> Vec<u8> {
        let inner = self.0.as_mut().filter(|inner| inner.pending.is_empty());
        inner.map(|inner| std::mem::take(&mut inner.queued)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::client::json_commands;

    #[test]
    fn a_response_dequeues_a_bounded_number_of_commands() {
        let mut state = HookState::default();
        let text = "{\"id\":1,\"ping\":{}}\n".repeat(100_000);
        let (mut start, mut chunks) = (0, 0);
        while start < text.len() {
            let mut stream = json_commands(&text[start..]);
            assert!(stream.next().is_some_and(|command| command.is_ok()), "a whole command");
            let end = start + state.enqueue(&text.as_bytes()[start..], 0, stream, Format::Json);
            let dequeued = state.take_queued();
            assert!(dequeued.len() <= HOOK_QUEUE_BYTES, "{} bytes", dequeued.len());
            assert_eq!(dequeued.trim_ascii(), text.as_bytes()[start..end].trim_ascii());
            (start, chunks) = (end, chunks + 1);
        }
        assert!(chunks < 40, "{chunks} parts");
    }
}
