//! The questions of a session to backends, and the commands of its client that wait for the answers. When an answer has
//! come, the shard carries out the same command again, and this time the session knows the answer.
//!
//! Everything that the client sends behind such a command waits, too, because SDKs rely on the order. There are two
//! exceptions: answers to pings, and subscribe commands for other channels while only such commands wait. A page that
//! opens subscribes to many channels at once, and would otherwise wait for one answer after the other.
use std::borrow::Cow;
use std::sync::Arc;

use tokio::task::AbortHandle;

use crate::config::Bounds;
use crate::hooks::{Backend, ClientHeaders, HookAnswer, Question, Verdict};
use crate::memory::{Memory, Meter};
use crate::protocol::channel::Channel;
use crate::protocol::client::{Commands, Format};
use crate::protocol::codes::ErrorCode;
use crate::traces::{OpenSpan, TraceContext};

use super::extras::Extras;
use super::hooks::{BackendWord, Inquiry, Matter};
use super::{CommandRefusal, Effects, Scene};
use crate::gateway::later::{BEHIND_BYTES, append, end_of_part};

/// See the module. Empty unless a backend has a word about the client.
#[derive(Debug, Default)]
pub(in crate::gateway) struct Inquiries(Option<Box<Hooked>>);

/// Everything that a session has for backends.
#[derive(Debug, Default)]
struct Hooked {
    /// The client's headers.
    headers: Option<Box<ClientHeaders>>,
    /// The memory that they take.
    weight: Option<Meter>,
    /// The command that is being carried out, as it came, and the answer about it if that is there.
    present: Vec<u8>,
    answer: Option<HookAnswer>,
    /// The span of the command, if it is a publication that is followed.
    span: Option<Box<OpenSpan>>,
    /// The trace that the answer about the present command has named.
    trace: Option<TraceContext>,
    /// The commands about which a backend is asked.
    pending: Vec<PendingCommand>,
    /// The commands behind them.
    held: Vec<u8>,
    /// Counts the commands about which a backend was asked.
    number: u32,
}

#[derive(Debug)]
struct PendingCommand {
    number: u32,
    command: Vec<u8>,
    /// The channel of a subscribe command.
    channel: Option<String>,
    span: Option<Box<OpenSpan>>,
    task: Option<Task>,
}

/// The task that waits for an answer. With it ends the wish for the answer, and a call that isn't on its way is never
/// sent.
#[derive(Debug)]
struct Task(AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Hooked {
    /// Counts the headers as memory that the client takes.
    fn weigh_headers(&mut self, memory: &Memory) {
        self.weight = self.headers.as_ref().map(|headers| memory.taken(headers.bytes()));
    }

    /// Lets the present command wait. Returns the number by which its answer finds it.
    fn suspend(&mut self, channel: Option<String>) -> u32 {
        self.number = self.number.wrapping_add(1);
        let (number, command) = (self.number, std::mem::take(&mut self.present));
        let span = self.span.take();
        self.pending.push(PendingCommand { number, command, channel, span, task: None });
        number
    }

    /// Whether there is nothing to keep.
    fn is_idle(&self) -> bool {
        self.headers.is_none() && self.pending.is_empty()
    }

    /// Whether a command may be carried out before those that wait.
    fn goes_beside(&self, format: Format, command: &[u8]) -> bool {
        if command.trim_ascii() == format.ping() {
            return true;
        }
        let subscribes = |pending: &PendingCommand| pending.channel.is_some();
        if !self.held.is_empty() || !self.pending.iter().all(subscribes) {
            return false;
        }
        let channel = Extras::read(format, command).channel.map(|channel| channel.into_owned());
        channel.is_some() && self.pending.iter().all(|pending| pending.channel != channel)
    }
}

impl Inquiries {
    /// Keeps the headers of the handshake for backends.
    pub(in crate::gateway) fn keep(
        &mut self,
        headers: Option<Box<ClientHeaders>>,
        memory: &Memory,
    ) {
        if headers.is_some() {
            let hooked = self.0.get_or_insert_default();
            hooked.headers = headers;
            hooked.weigh_headers(memory);
        }
    }

    /// The method that the present command calls with bytes, if it is in Protobuf and does so.
    pub(super) fn method_with_bytes(&self, format: Format) -> Option<String> {
        let command = &self.0.as_ref().filter(|_| format == Format::Protobuf)?.present;
        let Extras { data, method, .. } = Extras::read(format, command);
        method.filter(|_| !data.is_empty()).map(Cow::into_owned)
    }

    /// The word of a backend about the present command. `None` = the command isn't to be carried out now: it waits
    /// for the answer, or the answer was an error, which the client has been told.
    pub(super) fn consult(
        &mut self,
        id: u32,
        backend: &Arc<Backend>,
        question: Question<'_>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<Option<BackendWord>, CommandRefusal> {
        let hooked = self.0.get_or_insert_default();
        if let Some(answer) = hooked.answer.take() {
            hooked.trace = match &answer {
                Ok(Verdict::Allowed(_, trace)) => *trace,
                _ => None,
            };
            return effects.heed(id, backend, answer);
        }
        let command = std::mem::take(&mut hooked.present);
        let Extras { data, headers, channel, .. } = Extras::read(effects.wire.format(), &command);
        if !headers.is_empty() {
            scene.rules.hooks.add_emulated(&headers, &mut hooked.headers);
            hooked.weigh_headers(&scene.rules.memory);
        }
        let trace = hooked.span.as_ref().map(|span| span.context());
        let question = Question { data, trace, ..question };
        let call = backend.call(&question, hooked.headers.as_deref());
        let call = call
            .map_err(|error| CommandRefusal::because(ErrorCode::BadRequest, error.to_string()))?;
        let channel = channel.map(Cow::into_owned);
        hooked.present = command;
        let about = Matter::Command(hooked.suspend(channel));
        effects.inquiries.push(Inquiry { backend: backend.clone(), call, about });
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
    pub(super) fn span_behind_answer(
        &mut self,
        channel: &Channel,
        scene: Scene<'_>,
    ) -> Option<Box<OpenSpan>> {
        let (span, named) = (self.take_span(), self.0.as_mut()?.trace.take());
        let is_other =
            |it: &TraceContext| span.as_ref().is_none_or(|span| span.context().trace != it.trace);
        let other = named.filter(is_other);
        match other.and_then(|other| scene.rules.tracer.publish(Some(other), channel)) {
            Some(within) => {
                span.into_iter().for_each(|span| span.end(false));
                Some(within)
            }
            None => span,
        }
    }

    /// Keeps the span of the present command while a backend is asked about it.
    pub(super) fn lend_span(&mut self, span: Option<Box<OpenSpan>>) {
        if span.is_some() {
            self.0.get_or_insert_default().span = span;
        }
    }

    /// Whether a command waits for a backend.
    pub(in crate::gateway) fn has_pending(&self) -> bool {
        self.0.as_ref().is_some_and(|hooked| !hooked.pending.is_empty())
    }

    /// Bytes of the commands that wait for a backend, or behind one that does.
    pub(in crate::gateway) fn bytes(&self) -> usize {
        let Some(hooked) = &self.0 else { return 0 };
        let pending = hooked.pending.iter().map(|pending| pending.command.capacity());
        pending.sum::<usize>() + hooked.held.capacity()
    }

    /// Whether any command waits for a backend, or behind one that does.
    pub(super) fn has_any(&self) -> bool {
        let hooked = self.0.as_ref();
        hooked.is_some_and(|hooked| !hooked.pending.is_empty() || !hooked.held.is_empty())
    }

    /// Whether the answer about the next command is there.
    pub(in crate::gateway) fn has_answer(&self) -> bool {
        self.0.as_ref().is_some_and(|hooked| hooked.answer.is_some())
    }

    /// Whether a command must wait because others do.
    pub(in crate::gateway) fn must_wait(
        &self,
        command: &[u8],
        format: Format,
        bounds: &Bounds,
    ) -> bool {
        let Some(hooked) = self.0.as_ref().filter(|hooked| !hooked.pending.is_empty()) else {
            return false;
        };
        let bytes: usize = hooked.pending.iter().map(|pending| pending.command.len()).sum();
        let full = hooked.pending.len() >= bounds.requests() || bytes > bounds.held_bytes();
        hooked.answer.is_none() && (full || !hooked.goes_beside(format, command))
    }

    /// Notes the command that is about to be carried out, because a backend may have to see it.
    pub(in crate::gateway) fn note(&mut self, command: &[u8]) {
        if !self.has_answer() {
            self.0.get_or_insert_default().present = command.to_vec();
        }
    }

    /// Forgets the command that was carried out, with an answer that it didn't need. That happens if the
    /// configuration has changed.
    pub(super) fn forget_command(&mut self) {
        if let Some(hooked) = &mut self.0 {
            (hooked.present, hooked.answer, hooked.span) = (Vec::new(), None, None);
        }
        // Commands that are held wait for one that is pending, or are about to be released.
        self.0.take_if(|hooked| hooked.is_idle() && hooked.held.is_empty());
    }

    /// Keeps commands of a frame behind those that wait: from `begun` on, as many as there is room for. Returns where
    /// the others begin. `stream` has read the first.
    pub(in crate::gateway) fn hold(
        &mut self,
        frame: &[u8],
        begun: usize,
        stream: Commands<'_>,
        format: Format,
    ) -> usize {
        let hooked = self.0.get_or_insert_default();
        if hooked.held.len() >= BEHIND_BYTES {
            return begun;
        }
        let end = end_of_part(frame, begun, stream);
        append(&mut hooked.held, frame.get(begun..end).unwrap_or_default(), format);
        end
    }

    /// Whether commands are kept behind those that wait. Later ones must stay behind them.
    pub(in crate::gateway) fn holds_any(&self) -> bool {
        self.0.as_ref().is_some_and(|hooked| !hooked.held.is_empty())
    }

    /// Notes the task that waits for the answer about a command.
    pub(in crate::gateway) fn set_task(&mut self, number: u32, task: AbortHandle) {
        let mut pending = self.0.iter_mut().flat_map(|hooked| &mut hooked.pending);
        if let Some(pending) = pending.find(|pending| pending.number == number) {
            pending.task = Some(Task(task));
        }
    }

    /// Takes the answer about a command. Returns the command, which can now be carried out.
    pub(in crate::gateway) fn take_answer(
        &mut self,
        number: u32,
        answer: HookAnswer,
    ) -> Option<Vec<u8>> {
        let hooked = self.0.as_mut()?;
        let place = hooked.pending.iter().position(|pending| pending.number == number)?;
        let PendingCommand { command, span, .. } = hooked.pending.remove(place);
        (hooked.answer, hooked.span) = (Some(answer), span);
        Some(command)
    }

    /// The commands that needn't wait any more.
    pub(in crate::gateway) fn release(&mut self) -> Vec<u8> {
        let hooked = self.0.as_mut().filter(|hooked| hooked.pending.is_empty());
        hooked.map(|hooked| std::mem::take(&mut hooked.held)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::client::commands;

    #[test]
    fn an_answer_moves_few_commands_however_many_wait() {
        let mut inquiries = Inquiries::default();
        let text = "{\"id\":1,\"ping\":{}}\n".repeat(100_000);
        let (mut begun, mut parts) = (0, 0);
        while begun < text.len() {
            let mut stream = commands(&text[begun..]);
            assert!(stream.next().is_some_and(|command| command.is_ok()), "a whole command");
            let end = begun + inquiries.hold(&text.as_bytes()[begun..], 0, stream, Format::Json);
            let released = inquiries.release();
            assert!(released.len() <= BEHIND_BYTES, "{} bytes", released.len());
            assert_eq!(released.trim_ascii(), text.as_bytes()[begun..end].trim_ascii());
            (begun, parts) = (end, parts + 1);
        }
        assert!(parts < 40, "{parts} parts");
    }
}
