//! Calls backends on behalf of sessions, and passes the responses back. The shard never blocks on a call.
use crate::connection::ConnectionKey;
use crate::session::{BackendCall, CallSubject};
use crate::socket::Socket;
use orbweb_hooks::HookResult;
use orbweb_runtime::tasks;

use super::Shard;

impl<S: Socket> Shard<S> {
    /// Sends a call, and spawns a local task that waits for the response.
    pub(super) fn call_backend(&mut self, key: ConnectionKey, backend_call: BackendCall) {
        let BackendCall { backend, call, subject } = backend_call;
        let command = match &subject {
            CallSubject::Command(number) => Some(*number),
            _ => None,
        };
        let (response, weak_self) = (backend.send(call), self.weak_self.clone());
        let task = tasks::local::spawn_isolated(async move {
            // An error means that the node is shutting down.
            if let (Ok(response), Some(shard)) = (response.await, weak_self.upgrade()) {
                shard.borrow_mut().handle_hook_response(key, subject, response);
            }
        });
        if let Some((connection, number)) = self.connections.get_mut(key).zip(command) {
            connection.session.hooks.set_task(number, task.abort_handle());
        }
    }

    fn handle_hook_response(
        &mut self,
        key: ConnectionKey,
        subject: CallSubject,
        response: HookResult,
    ) {
        match subject {
            CallSubject::Command(number) => self.replay_command(key, number, response),
            subject => self.with_session(key, |session, ctx, effects| {
                session.handle_renewal(&subject, response, ctx, effects);
            }),
        }
        self.write_batch();
    }

    /// Executes a suspended command again, with its hook response. Then executes the commands queued behind it, if no
    /// other command is pending.
    fn replay_command(&mut self, key: ConnectionKey, number: u32, response: HookResult) {
        let Some(connection) = self.connections.get_running(key) else { return };
        let Some(command) = connection.session.hooks.resume(number, response) else {
            return;
        };
        self.handle_resumed_commands(key, &command);
        let queued = self
            .connections
            .get_running(key)
            .map(|connection| connection.session.hooks.take_queued());
        if let Some(queued) = queued.filter(|queued| !queued.is_empty()) {
            self.handle_resumed_commands(key, &queued);
        }
        self.resume(key);
        self.track_partial_message(key, command.capacity(), true);
    }
}
