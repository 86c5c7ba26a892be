//! Carries out orders of the server API at the connections of a user, wherever they are:
//!
//! ```text
//! node that was called → owner of the inbox   which nodes have connections of the user?
//! node that was called → each of these        Order
//! each of these        → its shards           the order
//!                      → node that was called Ordered: the connections that it concerned
//! ```
//!
//! Questions about all nodes go to each of them, and so do orders for clients without a user. A node carries out
//! each order that changes something once, however often it comes.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::Context;
use super::questions::{Purpose, QUESTIONS_MAX, Questions};
use super::search::NODES_MS;
use crate::delivery::event::{Action, Delivery, DeliveryBody, ErrandId, Reply, RequestId, ShardId};
use crate::delivery::interest::Interests;
use crate::delivery::operations::{Destination, OPERATION_MS};
use crate::ownership::outlook::Outlook;
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::{Incarnation, NodeName};
use crate::protocol::peer::{Act, Answer, Found, Lane, Order, PeerFrame, Query, Selection};
use crate::protocol::time::Millis;

/// Pause before a node that hasn't answered is asked again.
const AGAIN_MS: u64 = 500;
/// Bytes of descriptions in one answer. A user with more connections than fit gets the first of them.
const FOUND_BYTES_MAX: usize = 1 << 20;

/// A call of the API that waits for nodes.
#[derive(Debug)]
struct OrderCall {
    request: RequestId,
    order: Arc<Order>,
    nodes: BTreeSet<Incarnation>,
    /// The names that all nodes had when the question came, if it is about all of them.
    names: BTreeMap<Incarnation, NodeName>,
    found: Vec<(Incarnation, Found)>,
    since: Millis,
    asked: Millis,
}

/// An order that this node's shards carry out, or have carried out a moment ago.
#[derive(Debug)]
struct Errand {
    left: BTreeSet<ShardId>,
    connections: Vec<Bytes>,
    since: Millis,
    /// Whether it changes nothing. Then it isn't kept for a repeat, which may as well be carried out again.
    only_asks: bool,
}

/// See the module.
#[derive(Debug, Default)]
pub(in crate::delivery) struct Orders {
    calls: BTreeMap<u64, OrderCall>,
    errands: BTreeMap<ErrandId, Errand>,
    numbers: u64,
    /// How many shards have clients: those with the first ids. Orders for clients without a user go to all of them.
    pub(in crate::delivery) shards: u16,
}

/// The part for the node that was called.
impl Orders {
    /// Sends an order of the API to the nodes that it concerns.
    pub(super) fn order(
        &mut self,
        request: RequestId,
        options: ChannelOptions,
        order: Arc<Order>,
        questions: &mut Questions,
        context: &mut Context<'_>,
    ) {
        match &*order {
            Order::Connections { user, .. } if !user.is_of_anonymous() => {
                let to = Destination { slot: context.slot(user), channel: user.clone(), options };
                let purpose = Purpose::Order { request, order };
                questions.ask_for(request, to, Query::Gateways, purpose, context);
            }
            // No owner knows where clients without a user are.
            _ => {
                let nodes = context.ownership.outlook().live.iter().copied().collect();
                self.handle_gateways(request, order, Answer::Gateways(nodes), context);
            }
        }
    }

    /// Sends an order to the nodes that the answer names.
    pub(super) fn handle_gateways(
        &mut self,
        request: RequestId,
        order: Arc<Order>,
        answer: Answer,
        context: &mut Context<'_>,
    ) {
        let Answer::Gateways(nodes) = answer else { return context.reply(request, answer.into()) };
        if self.calls.len() >= QUESTIONS_MAX {
            return context.fail(request, ErrorCode::TooManyRequests);
        }
        self.numbers += 1;
        let (since, asked) = (context.now, context.now);
        let names = match *order {
            Order::Channels { .. } | Order::Count => names(context.ownership.outlook()),
            Order::Connections { .. } => BTreeMap::new(),
        };
        let (nodes, found) = (nodes.into_iter().collect(), Vec::new());
        let call = OrderCall { request, order, nodes, names, found, since, asked };
        call.send(self.numbers, context);
        self.calls.insert(self.numbers, call);
        self.end_calls(context);
    }

    /// Notes that a node has carried out an order.
    pub(super) fn handle_ordered(
        &mut self,
        from: Incarnation,
        number: u64,
        found: Found,
        context: &mut Context<'_>,
    ) {
        if let Some(call) = self.calls.get_mut(&number)
            && call.nodes.remove(&from)
        {
            call.found.push((from, found));
        }
        self.end_calls(context);
    }

    /// Answers the calls for which no node is awaited any more, or for which the time is over.
    fn end_calls(&mut self, context: &mut Context<'_>) {
        let (outlook, now) = (context.ownership.outlook(), context.now);
        // The connections of a dead node are gone.
        let answers = |node: &Incarnation| outlook.lives(*node);
        let ended = self.calls.extract_if(.., |_, call| {
            let wait_ms = match *call.order {
                Order::Channels { .. } | Order::Count => NODES_MS,
                Order::Connections { .. } => OPERATION_MS,
            };
            !call.nodes.iter().any(answers) || now.since(call.since) >= wait_ms
        });
        for (_, call) in ended {
            let reply = match *call.order {
                // It is unknown whether the order was carried out there.
                Order::Connections { .. } if call.nodes.iter().any(answers) => {
                    Reply::Failed(ErrorCode::Internal)
                }
                Order::Connections { .. } => Reply::Ordered { found: call.found, silent: vec![] },
                // A node that has gone meanwhile is among them: what it had isn't in the answer.
                Order::Channels { .. } | Order::Count => {
                    let name = |node| match call.names.get(node) {
                        Some(name) => name.to_string(),
                        None => node.to_string(),
                    };
                    let silent = call.nodes.iter().map(name).collect();
                    Reply::Ordered { found: call.found, silent }
                }
            };
            context.reply(call.request, reply);
        }
    }
}

impl OrderCall {
    fn send(&self, number: u64, context: &mut Context<'_>) {
        let outlook = context.ownership.outlook();
        let nodes = self.nodes.iter().copied();
        let nodes: Vec<_> = nodes.filter(|node| outlook.lives(*node)).collect();
        let order = self.order.clone();
        context.out.send_all(&nodes, Lane::Data, PeerFrame::Order { number, order });
    }
}

/// The part for the nodes that hold the connections.
impl Orders {
    /// Carries out an order at this node's connections.
    pub(super) fn handle_order(
        &mut self,
        key: ErrandId,
        user: &Channel,
        selection: &Selection,
        act: &Act,
        interests: &Interests,
        context: &mut Context<'_>,
    ) {
        if self.errands.contains_key(&key) {
            return self.end_errand(key, context);
        }
        if self.errands.len() >= QUESTIONS_MAX {
            return;
        }
        let interest = interests.get(context.slot(user), user);
        let shards = match user.is_of_anonymous() {
            true => (0..self.shards).map(ShardId).collect(),
            false => interest.map(|interest| interest.shards()).unwrap_or_default(),
        };
        let (left, since) = (shards.iter().copied().collect(), context.now);
        let only_asks = matches!(act, Act::Count | Act::Describe);
        let errand = Errand { left, connections: Vec::new(), since, only_asks };
        self.errands.insert(key, errand);
        if shards.is_empty() {
            return self.end_errand(key, context);
        }
        let (selection, act) = (selection.clone(), act.clone());
        let body = DeliveryBody::Order { of: key, selection, act };
        let delivery = Arc::new(Delivery { channel: user.clone(), body });
        context.actions.push(Action::Deliver { shards, delivery });
    }

    /// Notes that a shard has carried out an order.
    pub(super) fn handle_obeyed(
        &mut self,
        shard: ShardId,
        of: ErrandId,
        connections: Vec<Bytes>,
        context: &mut Context<'_>,
    ) {
        let Some(errand) = self.errands.get_mut(&of) else { return };
        if errand.left.remove(&shard) {
            errand.connections.extend(connections);
        }
        self.end_errand(of, context);
    }

    /// Answers an order if all shards have carried it out.
    fn end_errand(&mut self, key: ErrandId, context: &mut Context<'_>) {
        let Some(errand) = self.errands.get(&key).filter(|it| it.left.is_empty()) else {
            return;
        };
        let mut room = FOUND_BYTES_MAX;
        let fits = errand.connections.iter().take_while(|connection| {
            let left = room.checked_sub(connection.len());
            room = left.unwrap_or(0);
            left.is_some()
        });
        let found = Found::Connections(fits.cloned().collect());
        if errand.only_asks {
            self.errands.remove(&key);
        }
        let (to, number) = key;
        context.out.send(to, Lane::Data, PeerFrame::Ordered { number, found });
    }
}

impl Orders {
    /// Whether no call waits here, and no node waits for this one.
    pub(super) fn is_idle(&self) -> bool {
        self.calls.is_empty() && self.errands.values().all(|errand| errand.left.is_empty())
    }

    /// Asks again, gives up what has waited too long, and forgets orders that nobody repeats any more.
    pub(super) fn tick(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        self.errands.retain(|_, errand| now.since(errand.since) < OPERATION_MS);
        self.end_calls(context);
        for (number, call) in &mut self.calls {
            if now.since(call.asked) >= AGAIN_MS {
                call.asked = now;
                call.send(*number, context);
            }
        }
    }
}

/// The names of all nodes that are in the view or want to enter it. Others are known by their incarnation only.
fn names(outlook: &Outlook) -> BTreeMap<Incarnation, NodeName> {
    let members = outlook.view.members().iter().chain(&outlook.joining);
    members.map(|member| (member.id.incarnation, member.id.name.clone())).collect()
}
