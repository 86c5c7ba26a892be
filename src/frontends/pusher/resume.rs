//! Orbweb's extension of the protocol, with which a page gets the events that it has missed while it was disconnected.
//! `resume/resume.js` is the client's side, which the nodes serve. `docs/reference/pusher.md` has the messages.
mod ticket;

use axum::Router;
use axum::http::header;
use axum::routing::get;
use serde::Deserialize;
use serde_json::json;

use super::app::{App, ChannelKind};
use super::encode::channel_event;
use super::event_data::parse_socket_id;
use orbweb_gateway::dialect::{Progress, Resume};
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::Recover;
use ticket::Ticket;

/// How many of its earlier connections a page may name. The script names half as many.
const SOCKET_IDS_MAX: usize = 16;
/// The libraries pass no event with this prefix to the application.
const POSITION_EVENT: &str = "pusher_internal:position";
/// The libraries don't decrypt events with this prefix, and backends can't send them.
const GAP_EVENT: &str = "pusher:gap";

/// The field `resume` of a subscription.
#[derive(Deserialize)]
pub(super) struct ResumeData {
    /// The page's earlier connections.
    #[serde(default)]
    socket_ids: Vec<String>,
    /// Missing in the page's first subscription to the channel.
    last_seen: Option<LastSeen>,
}

/// The page's position. It has no epoch if the page has never got one.
#[derive(Deserialize)]
struct LastSeen {
    /// In a signed channel, this is a [`Ticket`].
    #[serde(default)]
    epoch: String,
    #[serde(default)]
    offset: u64,
}

impl ResumeData {
    /// `name` is the Pusher name of the channel.
    pub(super) fn parse(&self, app: &App, name: &str) -> Result<Resume, String> {
        if self.socket_ids.len() > SOCKET_IDS_MAX {
            return Err(format!("resume may have at most {SOCKET_IDS_MAX} socket_ids"));
        }

        let from = match &self.last_seen {
            None => Recover::No,
            Some(LastSeen { epoch, offset }) => match ticket::epoch_of(epoch).parse() {
                Ok(epoch) => Recover::From(Position { epoch, offset: *offset }),
                Err(_) => Recover::Unknown,
            },
        };
        let entitlement = self.last_seen.as_ref().and_then(|LastSeen { epoch, offset }| {
            let ticket = Ticket::verify(epoch, app, name)?;
            (ticket.start.offset <= *offset).then_some(ticket.entitlement)
        });

        // An ID that another server has issued excludes nothing here.
        let previous = self.socket_ids.iter().filter_map(|id| parse_socket_id(id)).collect();
        Ok(Resume { from, entitlement, previous })
    }
}

pub(super) fn encode_progress(app: &App, name: &str, progress: Progress) -> Vec<u8> {
    let (event, data) = match progress {
        Progress::At(start, entitlement) => {
            let epoch = match ChannelKind::from_name(name).needs_auth {
                true => Ticket { start, entitlement }.encode(app, name),
                false => start.epoch.to_string(),
            };
            (POSITION_EVENT, json!({ "epoch": epoch, "offset": start.offset }))
        }
        Progress::Next(offset) => (POSITION_EVENT, json!({ "next": offset })),
        Progress::Skipped(offset) => (POSITION_EVENT, json!({ "offset": offset })),
        Progress::Gap => (GAP_EVENT, json!({})),
    };
    channel_event(event, name, &data.to_string()).to_json()
}

/// Serves the script and its types.
pub(super) fn routes(prefix: &str) -> Router {
    let file = |content_type: &'static str, text: &'static str| {
        let headers = [
            (header::CONTENT_TYPE, content_type),
            (header::CACHE_CONTROL, "max-age=3600"),
            // Browsers need this for `import`, and for a script with `integrity`.
            (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
        ];
        get(async move || (headers, text))
    };
    let script = file("text/javascript; charset=utf-8", include_str!("resume/resume.js"));
    let types = file("text/plain; charset=utf-8", include_str!("resume/resume.d.ts"));
    Router::new()
        .route(&format!("{prefix}/resume.js"), script)
        .route(&format!("{prefix}/resume.d.ts"), types)
}
