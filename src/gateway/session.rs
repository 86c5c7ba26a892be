//! The rules of the client protocol for one connection, without input or output. A shard calls it with
//! commands, with replies of the cores, and when time has passed. It returns [`Effects`]: replies, requests and
//! closes. Commands of one kind share a file below this one.
use std::sync::Arc;

use bytes::Bytes;

use crate::delivery::event::Reply;
use crate::protocol::client::command::{Command, Method};
use crate::protocol::client::{ClientReply, Unread};
use crate::protocol::codes::{Disconnect, ErrorCode};
use crate::protocol::ids::ClientId;
use crate::protocol::message::ClientInfo;
use crate::protocol::peer::{Query, Subscribed};

use super::bookmark::Bookmark;
use super::dialect::Dialect;
use super::limits::Allowance;
use super::post::Address;
use super::refusals::Cause;
use super::rules::Rules;

mod answers;
mod assignments;
mod connect;
mod dialect;
mod effects;
mod ending;
mod extras;
mod frames;
mod hooks;
mod identity;
mod inquiries;
mod login;
mod methods;
mod named;
mod orders;
mod publish;
mod record;
mod refresh;
mod refusal;
mod renewals;
mod requester;
mod requests;
mod server_side;
mod subscribe;
mod subscription;
mod subscriptions;
mod wishes;

use assignments::Assignments;
use connect::Connecting;
pub(super) use effects::{Asked, Effects, Expects, Joined};
pub(super) use frames::frames;
pub(super) use hooks::{Inquiry, Matter};
use inquiries::Inquiries;
use login::Login;
use orders::About;
use refusal::{Code, CommandRefusal, channel, limited, namespace, switched_off};
use requests::OpenRequests;
pub(super) use subscription::Kind;
use subscription::{ClientSubscription, Last, SubscriptionState, WantedPublications};
use subscriptions::ClientSubscriptions;
pub(super) use wishes::{Sieve, Wishes};

/// One connection.
#[derive(Debug)]
pub(super) struct Session {
    /// The client as others see it. The user id is empty before the connect command.
    pub(super) info: ClientInfo,
    phase: Phase,
    pub(super) login: Login,
    about: About,
    pub(super) subscriptions: ClientSubscriptions,
    assignments: Assignments,
    pub(super) requests: OpenRequests,
    pub(super) inquiries: Inquiries,
    /// Whether pings are WebSocket's own. The connect reply then announces no others.
    pub(super) frame_pings: bool,
    /// The place of an `EventSource` in its channels.
    pub(super) bookmark: Option<Box<Bookmark>>,
    /// Where a client that sends its commands by post finds this connection. The connect reply tells it.
    pub(super) address: Option<Box<Address>>,
    /// Set if the client speaks another protocol.
    pub(super) dialect: Option<Arc<dyn Dialect>>,
    /// The limits of the client's address and user; see [`super::limits`].
    pub(super) allowance: Allowance,
}

#[derive(Debug)]
enum Phase {
    New,
    Connecting(Box<Connecting>),
    Connected,
    /// The connect command was answered by an error. The session ignores the commands that came with it.
    Failed,
}

/// The rules and the time, for one call to a session.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scene<'a> {
    pub(super) rules: &'a Rules,
    /// Wall-clock milliseconds of the Unix epoch.
    pub(super) unix_ms: u64,
    /// The same in microseconds.
    pub(super) unix_us: u64,
}

impl Scene<'_> {
    fn unix_seconds(&self) -> u64 {
        self.unix_ms / 1000
    }
}

impl Session {
    pub(super) fn new(client: ClientId, query_user: Option<Box<str>>) -> Self {
        let (conn_info, chan_info) = (Bytes::new(), Bytes::new());
        Self {
            info: ClientInfo { user: "".into(), client, conn_info, chan_info },
            phase: Phase::New,
            login: Login::new(query_user),
            about: About::nothing(),
            subscriptions: ClientSubscriptions::default(),
            assignments: Assignments::default(),
            requests: OpenRequests::default(),
            inquiries: Inquiries::default(),
            frame_pings: false,
            bookmark: None,
            address: None,
            dialect: None,
            allowance: Allowance::default(),
        }
    }

    /// Whether commands must wait until the connect command is answered.
    pub(super) fn is_connecting(&self) -> bool {
        matches!(self.phase, Phase::Connecting(_))
    }

    /// Whether the session waits for answers of the cores or of a backend.
    pub(super) fn awaits(&self) -> bool {
        !self.requests.is_empty() || self.inquiries.has_any()
    }

    pub(super) fn is_connected(&self) -> bool {
        matches!(self.phase, Phase::Connected)
    }

    /// Whether the client has proved who it is, or needn't.
    pub(super) fn is_known(&self) -> bool {
        self.is_connecting() || self.is_connected()
    }

    /// Whether it is known that the client has no user.
    pub(super) fn is_anonymous(&self) -> bool {
        self.info.user.is_empty() && self.is_known()
    }

    /// Refuses a command that can't be read. Without an id it can't be answered, so the connection is closed.
    pub(super) fn handle_unread(
        &mut self,
        unread: Unread,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        let Unread { id, why } = unread;
        if id != 0 && self.is_connected() && self.call_with_bytes(id, scene, effects) {
            return self.inquiries.forget_command();
        }
        let refusal = match id {
            0 => CommandRefusal::because(Disconnect::BadRequest, why),
            _ => CommandRefusal::because(ErrorCode::BadRequest, why),
        };
        refusal.note(&scene.rules.refusals, &self.info.user);
        if !matches!(self.phase, Phase::Failed) {
            effects.refuse(id, refusal);
        }
        self.inquiries.forget_command();
    }

    /// Refuses a command that is longer than allowed.
    pub(super) fn handle_long(
        &mut self,
        id: u32,
        bytes: usize,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        let most = scene.rules.bounds.message_max.0;
        let why = format!("the command has {bytes} bytes; at most {most} are allowed");
        let refusal = CommandRefusal::because(ErrorCode::LimitExceeded, why);
        refusal.note(&scene.rules.refusals, &self.info.user);
        if id != 0 && !matches!(self.phase, Phase::Failed) {
            effects.refuse(id, refusal);
        }
        self.inquiries.forget_command();
    }

    /// Carries out one command of the client.
    pub(super) fn handle(&mut self, command: Command<'_>, scene: Scene<'_>, effects: &mut Effects) {
        let (id, is_old) = (command.id, command.params.is_some());
        let method = command.method();
        let broken = match (&self.phase, &method) {
            (Phase::Connected, Method::Connect(_)) => Some("it is connected already"),
            (Phase::Connected, Method::Send(_) | Method::Nothing) => None,
            (Phase::New | Phase::Failed, Method::Connect(_)) | (Phase::Connected, _) => {
                (id == 0).then_some("the command has no id")
            }
            (Phase::Failed, _) => return,
            (Phase::New, Method::Nothing) if is_old => {
                let why = "version 1; use npm centrifuge 3 or later";
                let refusal =
                    CommandRefusal::of(Disconnect::InappropriateProtocol, why, Cause::Protocol);
                refusal.note(&scene.rules.refusals, &self.info.user);
                return effects.refuse(id, refusal);
            }
            _ => Some("the first command must be connect"),
        };
        let done = match broken {
            Some(why) => Err(CommandRefusal::because(Disconnect::BadRequest, why)),
            None => self.carry_out(id, method, scene, effects),
        };
        if let Err(refusal) = done {
            refusal.note(&scene.rules.refusals, &self.info.user);
            effects.refuse(id, refusal);
        }
        self.inquiries.forget_command();
    }

    fn carry_out(
        &mut self,
        id: u32,
        method: Method<'_>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        // A command that comes again with its answer has been counted.
        if !self.inquiries.has_answer() {
            let allowed = self.allowance.request(&method);
            allowed.map_err(|over| limited(ErrorCode::TooManyRequests, over))?;
        }
        match method {
            Method::Connect(request) => self.connect(id, &request, scene, effects),
            Method::Subscribe(request) => self.subscribe(id, &request, scene, effects),
            Method::Unsubscribe(request) => self.unsubscribe(id, &request, scene, effects),
            Method::Publish(request) => self.publish(id, &request, scene, effects),
            Method::Presence(request) => {
                let asked = self.requester(scene).presence(id, &request, Query::Presence)?;
                self.requests.ask(asked, &scene.rules.bounds, effects)
            }
            Method::PresenceStats(request) => {
                let asked = self.requester(scene).presence(id, &request, Query::PresenceStats)?;
                self.requests.ask(asked, &scene.rules.bounds, effects)
            }
            Method::History(request) => {
                let asked = self.requester(scene).history(id, &request)?;
                self.requests.ask(asked, &scene.rules.bounds, effects)
            }
            Method::Rpc(request) => self.rpc(id, &request, scene, effects),
            Method::Refresh(request) => self.refresh(id, &request, scene, effects),
            Method::SubRefresh(request) => self.sub_refresh(id, &request, scene, effects),
            Method::Ping => {
                effects.reply(id, &ClientReply::Ping);
                Ok(())
            }
            Method::Send(_) => self.send(scene, effects),
            Method::Nothing if id == 0 => {
                effects.pong = true;
                Ok(())
            }
            Method::Nothing => Err(CommandRefusal::because(
                ErrorCode::MethodNotFound,
                "no command of this name is known",
            )),
        }
    }

    /// Takes an answer of the cores.
    pub(super) fn handle_reply(
        &mut self,
        expects: Expects,
        reply: Reply,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        self.requests.note_answer();
        match expects {
            Expects::Subscribe(by) => self.subscribed(by, bounded(reply, scene), scene, effects),
            Expects::ServerSide { channel, attempt } => {
                let reply = bounded(reply, scene);
                self.server_side_subscribed(channel, attempt, reply, scene, effects);
            }
            Expects::HistoryEpoch(since) => {
                let (id, asked) = (since.id, since.ask(&reply, scene));
                let done = asked.and_then(|it| self.requests.ask(it, &scene.rules.bounds, effects));
                if let Err(refusal) = done {
                    effects.refuse(id, refusal);
                }
            }
            Expects::Publish { id, .. } | Expects::Long(id) | Expects::Short(id) => {
                effects.answer(id, reply, self.about.has_sdk("python"), scene);
            }
        }
    }
}

/// Says that nothing was recovered if the client has missed more than it may recover. While too much waits for slow
/// clients, those that have missed something must try again.
fn bounded(reply: Reply, scene: Scene<'_>) -> Reply {
    let most = scene.rules.bounds.recovery_max as usize;
    match reply {
        Reply::Subscribed(missed) if missed.publications.len() > most => {
            let (recovered, publications) = (false, Vec::new());
            Reply::Subscribed(Subscribed { recovered, publications, ..missed })
        }
        Reply::Subscribed(missed)
            if !missed.publications.is_empty() && !scene.rules.memory.has_room(0) =>
        {
            Reply::Failed(ErrorCode::NoMemory)
        }
        reply => reply,
    }
}
