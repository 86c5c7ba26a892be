//! Describes clients for the server API, in the same format as the gateway.
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use super::{Bridge, inbox, to_str_lossy};
use crate::directory::Directory;
use orbweb_protocol::peer::ConnectionSelector;

#[derive(Serialize)]
struct Description<'a> {
    client: String,
    user: &'a str,
    app_name: &'a str,
    app_version: &'a str,
    transport: &'a str,
    protocol: &'a str,
    node: &'a str,
    connected_ms_ago: u64,
    state: State,
}

#[derive(Serialize)]
struct State {
    channels: BTreeMap<String, BTreeMap<(), ()>>,
    connection_token: BTreeMap<(), ()>,
}

impl Bridge {
    /// Whether a control command of the server API applies to a client.
    pub(crate) fn is_selected(&self, client: u32, selection: &ConnectionSelector) -> bool {
        // These clients have no session secret by which a caller could select them.
        selection.session.is_none()
            && selection.matches(self.client_id(client), self.client_id(client))
    }

    /// Describes a client as JSON.
    pub(crate) fn describe(
        &self,
        client: u32,
        connected_for: Duration,
        directory: &Directory,
    ) -> Bytes {
        let user = directory.user(client);
        let group_channels = directory.groups(client).filter_map(|group| self.group_channel(group));
        let channels = group_channels.chain(user.and_then(|user| inbox(user)));
        let description = Description {
            client: self.client_id(client).to_string(),
            user: &user.map_or("".into(), |user| to_str_lossy(user)),
            app_name: "gatewayworker",
            app_version: "",
            transport: "websocket",
            protocol: "text",
            node: self.node.name.as_str(),
            connected_ms_ago: u64::try_from(connected_for.as_millis()).unwrap_or(u64::MAX),
            state: State {
                channels: channels.map(|it| (it.as_str().to_owned(), BTreeMap::new())).collect(),
                connection_token: BTreeMap::new(),
            },
        };
        serde_json::to_vec(&description).unwrap_or_default().into()
    }
}
