//! Calls backends on behalf of sessions, and brings their answers back. The shard never waits for one.
use crate::gateway::connection::ConnectionKey;
use crate::gateway::session::{Inquiry, Matter};
use crate::gateway::socket::Socket;
use crate::hooks::HookAnswer;
use crate::tasks;

use super::Shard;

impl<S: Socket> Shard<S> {
    /// Sends a call. A task of this shard waits for the answer.
    pub(super) fn inquire(&mut self, key: ConnectionKey, inquiry: Inquiry) {
        let Inquiry { backend, call, about } = inquiry;
        let command = match &about {
            Matter::Command(number) => Some(*number),
            _ => None,
        };
        let (answer, me) = (backend.ask(call), self.me.clone());
        let task = tasks::here::single(async move {
            // An error means that the node ends.
            if let (Ok(answer), Some(shard)) = (answer.await, me.upgrade()) {
                shard.borrow_mut().hear(key, about, answer);
            }
        });
        if let Some((connection, number)) = self.connections.get_mut(key).zip(command) {
            connection.session.inquiries.set_task(number, task.abort_handle());
        }
    }

    fn hear(&mut self, key: ConnectionKey, about: Matter, answer: HookAnswer) {
        match about {
            Matter::Command(number) => self.carry_out_waiting(key, number, answer),
            about => self.session(key, |session, scene, effects| {
                session.renewed(&about, answer, scene, effects);
            }),
        }
        self.write_batch();
    }

    /// Carries out a command that has its answer, and those behind it if nothing else waits.
    fn carry_out_waiting(&mut self, key: ConnectionKey, number: u32, answer: HookAnswer) {
        let Some(connection) = self.connections.open(key) else { return };
        let Some(command) = connection.session.inquiries.take_answer(number, answer) else {
            return;
        };
        self.handle_first(key, &command);
        let held =
            self.connections.open(key).map(|connection| connection.session.inquiries.release());
        if let Some(held) = held.filter(|held| !held.is_empty()) {
            self.handle_first(key, &held);
        }
        self.go_on(key);
        self.count_unfinished(key, command.capacity(), true);
    }
}
