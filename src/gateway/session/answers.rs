//! Passes answers of the cores on to the client.
use bytes::Bytes;

use crate::delivery::event::Reply;
use crate::delivery::shared::{AnswerEncoding, Shared};
use crate::protocol::client::{ClientReply, Format};
use crate::protocol::codes::ErrorCode;
use crate::protocol::message::ClientInfo;
use crate::protocol::peer::Answer;

use super::record::attributes_json;
use super::subscribe::refusal;
use super::{Effects, Scene};

/// The longest answer that Python SDKs before 0.7 can read, with some room for its beginning. They end the connection
/// over a longer one.
const PYTHON_BYTES_MAX: usize = (1 << 20) - 1024;
/// Bytes of a client without its infos, beside the user id.
const CLIENT_BYTES: usize = 120;

impl Effects {
    /// `python`: the client has the Python SDK.
    pub(super) fn answer(&mut self, id: u32, reply: Reply, python: bool, scene: Scene<'_>) {
        let (code, json);
        let reply = match &reply {
            Reply::Published { .. } => ClientReply::Publish,
            Reply::Changed { copies } => {
                json = serde_json::json!({ "copies": copies }).to_string();
                ClientReply::Rpc(json.as_bytes())
            }
            Reply::Read(answer) => return self.read(id, answer, python, scene),
            refused => {
                code = refusal(refused);
                ClientReply::Error(code)
            }
        };
        self.reply(id, &reply);
    }

    /// Passes an owner's answer on. A long one is encoded once for all clients that get it.
    fn read(&mut self, id: u32, answer: &Shared<Answer>, python: bool, scene: Scene<'_>) {
        let format = self.wire.format();
        let reader = match format {
            Format::Json => AnswerEncoding::Client,
            Format::Protobuf => AnswerEncoding::ProtobufClient,
        };
        let encoded = |encode: &dyn Fn() -> Vec<u8>| {
            answer.encoded(reader, || scene.rules.memory.counted(encode()))
        };
        match &**answer {
            Answer::Presence(clients) => {
                let mut end = encoded(&|| format.end_presence(clients));
                // Nothing tells the versions of Python's SDK apart.
                if python && end.len() > PYTHON_BYTES_MAX {
                    end = format.end_presence(&brief(clients)).into();
                }
                format.begin_presence(&mut self.replies, id, end.len());
                self.end_reply(end);
            }
            Answer::History { publications, position } => {
                let end = encoded(&|| format.end_history(publications));
                format.begin_history(&mut self.replies, id, *position, end.len());
                self.end_reply(end);
            }
            &Answer::PresenceStats { clients, users } => {
                self.reply(id, &ClientReply::PresenceStats { clients, users });
            }
            Answer::Attributes(attributes) => {
                self.reply(id, &ClientReply::Rpc(attributes_json(attributes).as_bytes()));
            }
            other => {
                tracing::error!(?other, "client.answer.mismatched");
                self.reply(id, &ClientReply::Error(ErrorCode::Internal));
            }
        }
    }
}

/// The clients without their infos, and no more of them than fit into [`PYTHON_BYTES_MAX`].
fn brief(clients: &[ClientInfo]) -> Vec<ClientInfo> {
    let mut room = PYTHON_BYTES_MAX;
    let brief = clients.iter().map_while(|ClientInfo { user, client, .. }| {
        // As JSON, a letter may take six.
        let user_bytes = serde_json::to_string(&**user).map_or(6 * user.len(), |it| it.len());
        room = room.checked_sub(CLIENT_BYTES + user_bytes)?;
        let (conn_info, chan_info) = (Bytes::new(), Bytes::new());
        Some(ClientInfo { user: user.clone(), client: *client, conn_info, chan_info })
    });
    brief.collect()
}
