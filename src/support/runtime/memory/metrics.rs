//! The metrics of the memory budget: its limit, and a gauge for each category.
use super::{MemoryBudget, MemoryCategory};
use crate::metrics::{Encoder, Metrics, gauge};

impl Metrics for MemoryBudget {
    fn encode(&self, encoder: &mut Encoder<'_>) {
        crate::metrics! { encoder,
            /// Memory limit of the node in bytes. Not what you expect: set memory_max
            "orbweb_memory_max" => gauge(self.max()),
            /// 1 while the node is low on memory and refuses new data with error 507: add memory or nodes
            "orbweb_memory_short" => gauge(self.is_low()),
        }
        for category in MemoryCategory::ALL {
            let name = format!("orbweb_memory_{}", category.label());
            encoder.add(&name, help(category), &gauge(self.used_by(category)));
        }
    }
}

fn help(category: MemoryCategory) -> &'static str {
    match category {
        MemoryCategory::Stored => {
            "Bytes of histories, user data and presence. Near orbweb_memory_max: publications will be refused"
        }
        MemoryCategory::Pending => {
            "Bytes of operations that are waiting for other nodes. Persistently large: a node is slow"
        }
        MemoryCategory::Unsent => {
            "Bytes that clients haven't read yet. Large: slow consumers, or more traffic than the network can carry"
        }
        MemoryCategory::Incoming => {
            "Bytes of partially received messages and requests. Persistently large: clients start uploads and abandon \
             them"
        }
        MemoryCategory::Unauthenticated => {
            "Bytes of partially received messages on unauthenticated connections. Persistently large: somebody starts \
             messages and never finishes them"
        }
        MemoryCategory::Messages => {
            "Bytes of partially received messages and queued commands of connected clients. Persistently large: \
             clients upload over slow networks"
        }
        MemoryCategory::Ports => {
            "Bytes of large requests and replies on the Redis and Workerman ports. Persistently large: processes read \
             slowly"
        }
        MemoryCategory::Clients => {
            "Bytes of per-client state: subscriptions, filters, token claims. Large: too many clients for this node"
        }
        MemoryCategory::Process => {
            "Estimated bytes of the program and its connections. Large: too many clients for this node"
        }
    }
}
