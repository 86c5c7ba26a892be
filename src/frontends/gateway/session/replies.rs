//! Encodes replies from the state machines for the client.
use bytes::Bytes;

use orbweb_centrifuge::{ClientReply, Format};
use orbweb_delivery::event::Reply;
use orbweb_delivery::shared::{ResponseEncoding, Shared};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::message::ClientInfo;
use orbweb_protocol::peer::Response;

use super::refusal::error_code;

use super::{Context, Effects};

/// The largest reply that Python SDKs before 0.7 can read, minus space for the reply's prefix. They close the
/// connection on a larger one.
const PYTHON_BYTES_MAX: usize = (1 << 20) - 1024;
/// Encoded size of a presence entry, without its info fields and its user id.
const CLIENT_BYTES: usize = 120;

impl Effects {
    /// Encodes a reply for the client. `is_python_sdk` is true if the client uses the Python SDK.
    pub(super) fn forward_reply(
        &mut self,
        id: u32,
        reply: Reply,
        is_python_sdk: bool,
        ctx: Context<'_>,
    ) {
        let reply = match &reply {
            Reply::Published { .. } => ClientReply::Publish,

            Reply::Read(response) => {
                return self.forward_response(id, response, is_python_sdk, ctx);
            }
            failure => ClientReply::Error(error_code(failure)),
        };
        self.reply(id, &reply);
    }

    /// Forwards an owner's response. A large response is encoded once for all clients that receive it.
    fn forward_response(
        &mut self,
        id: u32,
        response: &Shared<Response>,
        is_python_sdk: bool,
        ctx: Context<'_>,
    ) {
        let format = self.wire.format();
        let encoding = match format {
            Format::Json => ResponseEncoding::JsonClient,
            Format::Protobuf => ResponseEncoding::ProtobufClient,
        };
        let encoded = |encode: &dyn Fn() -> Vec<u8>| {
            response.encoded(encoding, || ctx.rules.memory.track_unsent(encode()))
        };
        match &**response {
            Response::Presence(clients) => {
                let mut suffix = encoded(&|| format.presence_suffix(clients));
                // The gateway can't distinguish versions of the Python SDK.
                if is_python_sdk && suffix.len() > PYTHON_BYTES_MAX {
                    suffix = format.presence_suffix(&without_info(clients)).into();
                }
                format.write_presence_prefix(&mut self.replies, id, suffix.len());
                self.finish_reply(suffix);
            }
            Response::History { publications, position } => {
                let suffix = encoded(&|| format.history_suffix(publications));
                format.write_history_prefix(&mut self.replies, id, *position, suffix.len());
                self.finish_reply(suffix);
            }
            &Response::PresenceStats { clients, users } => {
                self.reply(id, &ClientReply::PresenceStats { clients, users });
            }

            other => {
                tracing::error!(?other, "client.answer.mismatched");
                self.reply(id, &ClientReply::Error(ErrorCode::Internal));
            }
        }
    }
}

/// Strips the info fields, and truncates the list to fit in [`PYTHON_BYTES_MAX`].
fn without_info(clients: &[ClientInfo]) -> Vec<ClientInfo> {
    let mut capacity = PYTHON_BYTES_MAX;
    let stripped = clients.iter().map_while(|ClientInfo { user, client, .. }| {
        // JSON escaping can expand one byte to six.
        let user_bytes = serde_json::to_string(&**user).map_or(6 * user.len(), |it| it.len());
        capacity = capacity.checked_sub(CLIENT_BYTES + user_bytes)?;
        let (conn_info, chan_info) = (Bytes::new(), Bytes::new());
        Some(ClientInfo { user: user.clone(), client: *client, conn_info, chan_info })
    });
    stripped.collect()
}
