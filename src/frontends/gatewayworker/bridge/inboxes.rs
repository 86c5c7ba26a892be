//! Sends the requests of [inbox readers](crate::inbox_reader) to the state machines.
use tokio::sync::oneshot;

use orbweb_delivery::event::{Reply, RequestKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::peer::Query;

use super::{Bridge, Subscription};
use crate::inbox_reader::ReaderRequest;

impl Bridge {
    /// Sends the requests that a client's reader needs now. If the state machines are busy, the next poll repeats this.
    pub(crate) fn send_reader_requests(&mut self, client: u32, can_receive: bool) {
        let Some(reader) = self.readers.get_mut(&client) else { return };
        let inbox = reader.inbox.clone();
        if reader.take_needs_subscription() {
            self.dirty.insert(Subscription { channel: inbox.clone(), client });
        }

        let page = if can_receive { reader.next_page() } else { None };
        let receipt = reader.next_receipt();
        let options = self.config.channels.inbox.options();
        for (request, query) in [(ReaderRequest::Page, page), (ReaderRequest::Receipt, receipt)] {
            if let Some(query) = query
                && self
                    .try_send(self.last_request + 1, &inbox, options, RequestKind::Read(query))
                    .is_ok()
            {
                self.last_request += 1;
                self.record_reader_request(client, request);
            }
        }
    }

    /// Records that the latest request was one of a client's reader.
    pub(super) fn record_reader_request(&mut self, client: u32, request: ReaderRequest) {
        let reader = self.readers.get_mut(&client).expect("only a reader makes such requests");
        reader.record_request(request, self.last_request);
        self.reader_requests.insert(self.last_request, (client, request));
    }

    /// Returns the client whose reader has made this request, if one has.
    pub(crate) fn take_reader_request(&mut self, number: u64, reply: &Reply) -> Option<u32> {
        let (client, request) = self.reader_requests.remove(&number)?;
        if request == ReaderRequest::Subscribe {
            self.handle_reply(number, reply);
        }
        Some(client)
    }

    /// Sends a query for a client that no longer has a reader.
    pub(crate) fn query(&mut self, inbox: Channel, query: Query) -> oneshot::Receiver<Reply> {
        let (sender, reply) = oneshot::channel();
        self.last_request += 1;
        self.queries.insert(self.last_request, sender);

        let options = self.config.channels.inbox.options();
        self.unsent.push_back(self.request(
            self.last_request,
            inbox,
            options,
            RequestKind::Read(query),
        ));
        self.flush_unsent();
        reply
    }
}
