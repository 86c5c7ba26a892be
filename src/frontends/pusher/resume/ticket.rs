//! Tickets: the proof that a page was subscribed to a signed channel at some position. A page gets a ticket in the place
//! of an epoch, and sends it back unchanged. Any node can verify it, because the app's secret signs it.
use crate::app::App;
use orbweb_gateway::dialect::Entitlement;
use orbweb_protocol::ids::Position;

/// Separates the fields of a ticket. No epoch contains it.
const SEPARATOR: char = '~';

/// A page was subscribed at this position, so it was entitled to the events that follow.
pub(super) struct Ticket {
    pub(super) start: Position,
    pub(super) entitlement: Entitlement,
}

impl Ticket {
    /// The signed text, for the channel with this Pusher name.
    pub(super) fn encode(&self, app: &App, name: &str) -> String {
        let (Position { epoch, offset }, Entitlement { user, since_ms }) =
            (self.start, self.entitlement);
        let user = user.map(|user| user.to_string()).unwrap_or_default();
        let fields = [epoch.to_string(), offset.to_string(), since_ms.to_string(), user];
        let fields = fields.join(&SEPARATOR.to_string());
        format!("{fields}{SEPARATOR}{}", app.sign_ticket(&signed_text(app, name, &fields)))
    }

    /// Reads a ticket; `None` unless a node has issued it for this channel.
    pub(super) fn verify(text: &str, app: &App, name: &str) -> Option<Self> {
        let (fields, signature) = text.rsplit_once(SEPARATOR)?;
        if !app.verify_ticket(&signed_text(app, name, fields), signature) {
            return None;
        }

        let mut fields = fields.split(SEPARATOR);
        let epoch = fields.next()?.parse().ok()?;
        let offset = fields.next()?.parse().ok()?;
        let since_ms = fields.next()?.parse().ok()?;
        let user = fields.next()?.parse().ok();
        Some(Self {
            start: Position { epoch, offset },
            entitlement: Entitlement { user, since_ms },
        })
    }
}

/// The epoch in a text that may be a ticket.
pub(super) fn epoch_of(text: &str) -> &str {
    text.split_once(SEPARATOR).map_or(text, |(epoch, _)| epoch)
}

/// No channel name contains a newline, so no other name and fields give the same text.
fn signed_text(app: &App, name: &str, fields: &str) -> String {
    format!("{}\n{fields}", app.prefixed(name))
}
