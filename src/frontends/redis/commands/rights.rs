//! The rights that each command needs.
use super::{CommandKind, RedisCommand};
use crate::cluster_wide::ClusterWideCommand;
use crate::resp::Resp;
use crate::session::transaction::TransactionCommand;
use orbweb_ports::PortRights;

/// The writes whose reply reveals only whether the key or the member exists, or how many there are. All others also
/// need `read`.
const BLIND_WRITES: &[&str] = &[
    "hset",
    "hmset",
    "hsetnx",
    "hdel",
    "sadd",
    "srem",
    "lpush",
    "rpush",
    "xadd",
    "xdel",
    "xtrim",
    "lpushx",
    "rpushx",
    "ltrim",
    "zrem",
    "set",
    "setnx",
    "setex",
    "psetex",
    "mset",
    "msetnx",
    "expire",
    "pexpire",
    "expireat",
    "pexpireat",
    "persist",
    "del",
    "unlink",
    "rename",
    "renamenx",
    "copy",
    "move",
];

impl RedisCommand {
    /// Returns the error reply if a client with these rights may not send this request.
    pub fn check_rights(&self, rights: PortRights, args: &[&[u8]]) -> Result<(), Resp> {
        let is_set_with_get =
            || self.name == "set" && args.iter().skip(3).any(|it| it.eq_ignore_ascii_case(b"get"));
        if self.is_allowed(rights) && (rights.read || !is_set_with_get()) {
            return Ok(());
        }
        let lacks_only_read = self.is_allowed(PortRights { read: true, ..rights });
        Err(Resp::error(format!(
            "NOPERM this API key has no permission to run the '{}' command{}",
            self.name,
            if lacks_only_read { ": it needs the right `read`" } else { "" }
        )))
    }

    /// Whether a client with these rights may send the command without options.
    fn is_allowed(&self, rights: PortRights) -> bool {
        match self.kind {
            CommandKind::Write(_) => {
                rights.manage && (rights.read || BLIND_WRITES.contains(&self.name))
            }
            CommandKind::ClusterWide(ClusterWideCommand::Flush { .. }) => rights.manage,
            _ if matches!(self.name, "script|flush" | "script|kill") => rights.manage,
            CommandKind::Publish(_) => rights.publish,
            CommandKind::Read(_)
            | CommandKind::Subscribe(_)
            | CommandKind::ClusterWide(_)
            | CommandKind::Transaction(TransactionCommand::Watch) => rights.read,
            _ => rights.read || self.name != "client|list",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::lookup;

    fn is_allowed(request: &str, rights: PortRights) -> bool {
        let args: Vec<_> = request.split(' ').map(str::as_bytes).collect();
        lookup(&args).expect(request).check_rights(rights, &args).is_ok()
    }

    #[test]
    fn a_write_that_reveals_the_value_also_needs_the_right_to_read() {
        let write_only = PortRights { read: false, ..PortRights::ALL };
        let read_only = PortRights { manage: false, ..PortRights::ALL };
        let revealing = "getset k v,getdel k,getex k,set k v nx GET,incr k,decr k,incrby k 0,decrby k 0,\
                         incrbyfloat k 0,append k v,setrange k 0 v";
        for request in revealing.split(',') {
            let allowed =
                [write_only, read_only, PortRights::ALL].map(|it| is_allowed(request, it));
            assert_eq!(allowed, [false, false, true], "{request}");
        }
        for request in ["set get get", "set k v nx", "del k", "expire k 1", "rename a b"] {
            assert!(
                is_allowed(request, write_only) && !is_allowed(request, read_only),
                "{request}"
            );
        }
    }
}
