//! The command table.
mod describe;

use super::CommandKind::{
    self, ClusterWide, Container, Local, LocalAsync, NoAuth, Publish, Read, Script, Subscribe,
    Transaction, Unsubscribe, Write,
};
use super::{KeyPositions, RedisCommand, unknown_subcommand};
use crate::cluster_wide::ClusterWideCommand;
use crate::pubsub::PubSubType;
use crate::resp::Resp;
use crate::session::transaction::{self, TransactionCommand};
use crate::session::{client, cluster, config, connection_commands, info, sentinel};
use crate::values::bitfield::bitfield;
use crate::values::collections::algebra::Operator::{Difference, Intersection, Union};
use crate::values::collections::algebra::Output::{Count, Members, Store};
use crate::values::collections::algebra::{self, of_sets, of_sorted_sets};
use crate::values::collections::ranges::RangeBy::{Name, Rank, Score};
use crate::values::collections::ranges::{self, zrange};
use crate::values::collections::{self, hashes, lists, pop, sets, sorted_sets, streams};
use crate::values::expiry::{self, EX, EXAT, PX, PXAT};
use crate::values::{keyspace, strings};
use orbweb_client::bus::BusSpace::{Redis, RedisSharded};
use orbweb_protocol::collection::CollectionKind::{Hash, List, Set, SortedSet};
use orbweb_protocol::collection::End::{Back, Front};

const NO_KEY: KeyPositions = KeyPositions { first: 0, last: 0, step: 0 };
const ONE_KEY: KeyPositions = KeyPositions { first: 1, last: 1, step: 1 };
const KEY_OF_SUBCOMMAND: KeyPositions = KeyPositions { first: 2, last: 2, step: 1 };
const TWO_KEYS: KeyPositions = KeyPositions { first: 1, last: 2, step: 1 };
const ALL_KEYS: KeyPositions = KeyPositions { first: 1, last: -1, step: 1 };
const KEYS_AND_TIMEOUT: KeyPositions = KeyPositions { first: 1, last: -2, step: 1 };
const KEY_VALUE_PAIRS: KeyPositions = KeyPositions { first: 1, last: -1, step: 2 };

/// A command that has keys among its arguments, at these positions.
const fn keyed(
    name: &'static str,
    arity: i8,
    keys: KeyPositions,
    kind: CommandKind,
) -> RedisCommand {
    RedisCommand { name, arity, kind, keys }
}

const fn keyless(name: &'static str, arity: i8, kind: CommandKind) -> RedisCommand {
    keyed(name, arity, NO_KEY, kind)
}

pub(super) static COMMANDS: &[RedisCommand] = &[
    // Strings
    keyed("get", 2, ONE_KEY, Read(strings::get)),
    keyed("mget", -2, ALL_KEYS, Read(strings::mget)),
    keyed("strlen", 2, ONE_KEY, Read(strings::strlen)),
    keyed("getrange", 4, ONE_KEY, Read(strings::getrange)),
    keyed("substr", 4, ONE_KEY, Read(strings::getrange)),
    keyed("set", -3, ONE_KEY, Write(strings::set)),
    keyed("setnx", 3, ONE_KEY, Write(strings::setnx)),
    keyed("setex", 4, ONE_KEY, Write(|call| strings::setex(call, EX))),
    keyed("psetex", 4, ONE_KEY, Write(|call| strings::setex(call, PX))),
    keyed("mset", -3, KEY_VALUE_PAIRS, Write(strings::mset)),
    keyed("msetnx", -3, KEY_VALUE_PAIRS, Write(strings::msetnx)),
    keyed("getset", 3, ONE_KEY, Write(strings::getset)),
    keyed("getdel", 2, ONE_KEY, Write(strings::getdel)),
    keyed("getex", -2, ONE_KEY, Write(strings::getex)),
    keyed("incr", 2, ONE_KEY, Write(|call| strings::add(call, 1))),
    keyed("decr", 2, ONE_KEY, Write(|call| strings::add(call, -1))),
    keyed("incrby", 3, ONE_KEY, Write(strings::incrby)),
    keyed("decrby", 3, ONE_KEY, Write(strings::decrby)),
    keyed("incrbyfloat", 3, ONE_KEY, Write(strings::incrbyfloat)),
    keyed("append", 3, ONE_KEY, Write(strings::append)),
    keyed("setrange", 4, ONE_KEY, Write(strings::setrange)),
    keyed("bitfield", -2, ONE_KEY, Write(|call| bitfield(call, true))),
    keyed("bitfield_ro", -2, ONE_KEY, Read(|call| bitfield(call, false))),
    // Hashes
    keyed("hset", -4, ONE_KEY, Write(hashes::hset)),
    keyed("hmset", -4, ONE_KEY, Write(hashes::hmset)),
    keyed("hsetnx", 4, ONE_KEY, Write(hashes::hsetnx)),
    keyed("hincrby", 4, ONE_KEY, Write(hashes::hincrby)),
    keyed("hincrbyfloat", 4, ONE_KEY, Write(hashes::hincrbyfloat)),
    keyed("hdel", -3, ONE_KEY, Write(|call| collections::remove(call, Hash))),
    keyed("hget", 3, ONE_KEY, Read(hashes::hget)),
    keyed("hmget", -3, ONE_KEY, Read(hashes::hmget)),
    keyed("hgetall", 2, ONE_KEY, Read(hashes::hgetall)),
    keyed("hkeys", 2, ONE_KEY, Read(hashes::hkeys)),
    keyed("hvals", 2, ONE_KEY, Read(hashes::hvals)),
    keyed("hlen", 2, ONE_KEY, Read(|call| collections::len(call, Hash))),
    keyed("hexists", 3, ONE_KEY, Read(|call| collections::contains(call, Hash))),
    keyed("hstrlen", 3, ONE_KEY, Read(hashes::hstrlen)),
    keyed("hrandfield", -2, ONE_KEY, Read(hashes::hrandfield)),
    keyed("hscan", -3, ONE_KEY, Read(|call| collections::scan(call, Hash))),
    // Sets
    keyed("sadd", -3, ONE_KEY, Write(sets::sadd)),
    keyed("srem", -3, ONE_KEY, Write(|call| collections::remove(call, Set))),
    keyed("spop", -2, ONE_KEY, Write(sets::spop)),
    keyed("smove", 4, TWO_KEYS, Write(sets::smove)),
    keyed("smembers", 2, ONE_KEY, Read(sets::smembers)),
    keyed("scard", 2, ONE_KEY, Read(|call| collections::len(call, Set))),
    keyed("sismember", 3, ONE_KEY, Read(|call| collections::contains(call, Set))),
    keyed("smismember", -3, ONE_KEY, Read(sets::smismember)),
    keyed("srandmember", -2, ONE_KEY, Read(sets::srandmember)),
    keyed("sscan", -3, ONE_KEY, Read(|call| collections::scan(call, Set))),
    keyed("sunion", -2, ALL_KEYS, Read(|call| of_sets(call, Union, Members))),
    keyed("sinter", -2, ALL_KEYS, Read(|call| of_sets(call, Intersection, Members))),
    keyed("sdiff", -2, ALL_KEYS, Read(|call| of_sets(call, Difference, Members))),
    keyed("sunionstore", -3, ALL_KEYS, Write(|call| of_sets(call, Union, Store))),
    keyed("sinterstore", -3, ALL_KEYS, Write(|call| of_sets(call, Intersection, Store))),
    keyed("sdiffstore", -3, ALL_KEYS, Write(|call| of_sets(call, Difference, Store))),
    keyless("sintercard", -3, Read(algebra::sintercard)),
    // Lists
    keyed("lpush", -3, ONE_KEY, Write(|call| lists::push(call, Front, false))),
    keyed("rpush", -3, ONE_KEY, Write(|call| lists::push(call, Back, false))),
    keyed("lpushx", -3, ONE_KEY, Write(|call| lists::push(call, Front, true))),
    keyed("rpushx", -3, ONE_KEY, Write(|call| lists::push(call, Back, true))),
    keyed("lpop", -2, ONE_KEY, Write(|call| lists::pop(call, Front))),
    keyed("rpop", -2, ONE_KEY, Write(|call| lists::pop(call, Back))),
    keyed("lset", 4, ONE_KEY, Write(lists::lset)),
    keyed("linsert", 5, ONE_KEY, Write(lists::linsert)),
    keyed("lrem", 4, ONE_KEY, Write(lists::lrem)),
    keyed("ltrim", 4, ONE_KEY, Write(lists::ltrim)),
    keyed("llen", 2, ONE_KEY, Read(|call| collections::len(call, List))),
    keyed("lrange", 4, ONE_KEY, Read(lists::lrange)),
    keyed("lindex", 3, ONE_KEY, Read(lists::lindex)),
    keyed("lpos", -3, ONE_KEY, Read(lists::lpos)),
    keyed("blpop", -3, KEYS_AND_TIMEOUT, Write(|call| pop::blocking(call, List, Front))),
    keyed("brpop", -3, KEYS_AND_TIMEOUT, Write(|call| pop::blocking(call, List, Back))),
    keyless("lmpop", -4, Write(|call| pop::many(call, List, false))),
    keyless("blmpop", -5, Write(|call| pop::many(call, List, true))),
    keyed("lmove", 5, TWO_KEYS, Write(pop::lmove)),
    keyed("blmove", 6, TWO_KEYS, Write(pop::lmove)),
    keyed("rpoplpush", 3, TWO_KEYS, Write(pop::rpoplpush)),
    keyed("brpoplpush", 4, TWO_KEYS, Write(pop::rpoplpush)),
    // Sorted sets
    keyed("zadd", -4, ONE_KEY, Write(sorted_sets::zadd)),
    keyed("zincrby", 4, ONE_KEY, Write(sorted_sets::zincrby)),
    keyed("zrem", -3, ONE_KEY, Write(|call| collections::remove(call, SortedSet))),
    keyed("zpopmin", -2, ONE_KEY, Write(|call| sorted_sets::zpop(call, Front))),
    keyed("zpopmax", -2, ONE_KEY, Write(|call| sorted_sets::zpop(call, Back))),
    keyed("bzpopmin", -3, KEYS_AND_TIMEOUT, Write(|call| pop::blocking(call, SortedSet, Front))),
    keyed("bzpopmax", -3, KEYS_AND_TIMEOUT, Write(|call| pop::blocking(call, SortedSet, Back))),
    keyless("zmpop", -4, Write(|call| pop::many(call, SortedSet, false))),
    keyless("bzmpop", -5, Write(|call| pop::many(call, SortedSet, true))),
    keyed("zcard", 2, ONE_KEY, Read(|call| collections::len(call, SortedSet))),
    keyed("zscore", 3, ONE_KEY, Read(sorted_sets::zscore)),
    keyed("zmscore", -3, ONE_KEY, Read(sorted_sets::zmscore)),
    keyed("zrank", -3, ONE_KEY, Read(|call| sorted_sets::zrank(call, false))),
    keyed("zrevrank", -3, ONE_KEY, Read(|call| sorted_sets::zrank(call, true))),
    keyed("zrandmember", -2, ONE_KEY, Read(sorted_sets::zrandmember)),
    keyed("zscan", -3, ONE_KEY, Read(|call| collections::scan(call, SortedSet))),
    keyed("zrange", -4, ONE_KEY, Read(|call| zrange(call, None))),
    keyed("zrevrange", -4, ONE_KEY, Read(|call| zrange(call, Some((Rank, true))))),
    keyed("zrangebyscore", -4, ONE_KEY, Read(|call| zrange(call, Some((Score, false))))),
    keyed("zrevrangebyscore", -4, ONE_KEY, Read(|call| zrange(call, Some((Score, true))))),
    keyed("zrangebylex", -4, ONE_KEY, Read(|call| zrange(call, Some((Name, false))))),
    keyed("zrevrangebylex", -4, ONE_KEY, Read(|call| zrange(call, Some((Name, true))))),
    keyed("zrangestore", -5, TWO_KEYS, Write(ranges::zrangestore)),
    keyed("zcount", 4, ONE_KEY, Read(|call| ranges::count(call, Score))),
    keyed("zlexcount", 4, ONE_KEY, Read(|call| ranges::count(call, Name))),
    keyed("zremrangebyrank", 4, ONE_KEY, Write(|call| ranges::remove(call, Rank))),
    keyed("zremrangebyscore", 4, ONE_KEY, Write(|call| ranges::remove(call, Score))),
    keyed("zremrangebylex", 4, ONE_KEY, Write(|call| ranges::remove(call, Name))),
    keyless("zunion", -3, Read(|call| of_sorted_sets(call, Union, Members))),
    keyless("zinter", -3, Read(|call| of_sorted_sets(call, Intersection, Members))),
    keyless("zdiff", -3, Read(|call| of_sorted_sets(call, Difference, Members))),
    keyed("zunionstore", -4, ONE_KEY, Write(|call| of_sorted_sets(call, Union, Store))),
    keyed("zinterstore", -4, ONE_KEY, Write(|call| of_sorted_sets(call, Intersection, Store))),
    keyed("zdiffstore", -4, ONE_KEY, Write(|call| of_sorted_sets(call, Difference, Store))),
    keyless("zintercard", -3, Read(|call| of_sorted_sets(call, Intersection, Count))),
    // Streams.
    keyed("xadd", -5, ONE_KEY, Write(streams::xadd)),
    keyed("xtrim", -4, ONE_KEY, Write(streams::xtrim)),
    keyed("xdel", -3, ONE_KEY, Write(streams::xdel)),
    keyed("xlen", 2, ONE_KEY, Read(streams::xlen)),
    keyed("xrange", -4, ONE_KEY, Read(|call| streams::xrange(call, false))),
    keyed("xrevrange", -4, ONE_KEY, Read(|call| streams::xrange(call, true))),
    keyless("xinfo", -2, Container),
    keyed("xinfo|stream", -3, KEY_OF_SUBCOMMAND, Read(streams::info::xinfo_stream)),
    keyless("xread", -4, Read(streams::read::xread)),
    // Expiry
    keyed("ttl", 2, ONE_KEY, Read(|call| expiry::ttl(call, EX))),
    keyed("pttl", 2, ONE_KEY, Read(|call| expiry::ttl(call, PX))),
    keyed("expiretime", 2, ONE_KEY, Read(|call| expiry::ttl(call, EXAT))),
    keyed("pexpiretime", 2, ONE_KEY, Read(|call| expiry::ttl(call, PXAT))),
    keyed("expire", -3, ONE_KEY, Write(|call| expiry::expire(call, EX))),
    keyed("pexpire", -3, ONE_KEY, Write(|call| expiry::expire(call, PX))),
    keyed("expireat", -3, ONE_KEY, Write(|call| expiry::expire(call, EXAT))),
    keyed("pexpireat", -3, ONE_KEY, Write(|call| expiry::expire(call, PXAT))),
    keyed("persist", 2, ONE_KEY, Write(expiry::persist)),
    // Keys
    keyed("exists", -2, ALL_KEYS, Read(keyspace::exists)),
    keyed("touch", -2, ALL_KEYS, Read(keyspace::exists)),
    keyed("type", 2, ONE_KEY, Read(keyspace::type_of)),
    keyed("del", -2, ALL_KEYS, Write(keyspace::del)),
    keyed("unlink", -2, ALL_KEYS, Write(keyspace::del)),
    keyed("rename", 3, TWO_KEYS, Write(|call| keyspace::rename(call, true))),
    keyed("renamenx", 3, TWO_KEYS, Write(|call| keyspace::rename(call, false))),
    keyed("copy", -3, TWO_KEYS, Write(keyspace::copy)),
    keyed("move", 3, ONE_KEY, Write(keyspace::move_to)),
    // Databases
    keyless("select", 2, Local(connection_commands::select)),
    keyless("scan", -2, ClusterWide(ClusterWideCommand::Scan)),
    keyless("keys", 2, ClusterWide(ClusterWideCommand::Keys)),
    keyless("dbsize", 1, ClusterWide(ClusterWideCommand::DbSize)),
    keyless("flushdb", -1, ClusterWide(ClusterWideCommand::Flush { all: false })),
    keyless("flushall", -1, ClusterWide(ClusterWideCommand::Flush { all: true })),
    // Transactions
    keyless("multi", 1, Transaction(TransactionCommand::Multi)),
    keyless("exec", 1, Transaction(TransactionCommand::Exec)),
    keyless("discard", 1, Transaction(TransactionCommand::Discard)),
    keyed("watch", -2, ALL_KEYS, Transaction(TransactionCommand::Watch)),
    keyless("unwatch", 1, Local(transaction::unwatch)),
    // Scripts
    keyless("eval", -3, Script),
    keyless("evalsha", -3, Script),
    keyless("eval_ro", -3, Script),
    keyless("evalsha_ro", -3, Script),
    keyless("script", -2, Container),
    keyless("script|load", 3, Script),
    keyless("script|exists", -3, Script),
    keyless("script|flush", -2, Script),
    keyless("script|kill", 2, LocalAsync(|session, _| Box::pin(session.kill_scripts()))),
    // Pub/Sub
    keyless("publish", 3, Publish(Redis)),
    keyless("spublish", 3, Publish(RedisSharded)),
    keyless("subscribe", -2, Subscribe(PubSubType::Channels)),
    keyless("psubscribe", -2, Subscribe(PubSubType::Patterns)),
    keyless("ssubscribe", -2, Subscribe(PubSubType::Sharded)),
    keyless("unsubscribe", -1, Unsubscribe(PubSubType::Channels)),
    keyless("punsubscribe", -1, Unsubscribe(PubSubType::Patterns)),
    keyless("sunsubscribe", -1, Unsubscribe(PubSubType::Sharded)),
    keyless("pubsub", -2, Container),
    keyless("pubsub|channels", -2, ClusterWide(ClusterWideCommand::Channels(Redis))),
    keyless("pubsub|shardchannels", -2, ClusterWide(ClusterWideCommand::Channels(RedisSharded))),
    keyless("pubsub|numsub", -2, ClusterWide(ClusterWideCommand::NumSub(Redis))),
    keyless("pubsub|shardnumsub", -2, ClusterWide(ClusterWideCommand::NumSub(RedisSharded))),
    keyless("pubsub|numpat", 2, ClusterWide(ClusterWideCommand::NumPat)),
    // Connection
    keyless("hello", -1, NoAuth(connection_commands::hello)),
    keyless("auth", -2, NoAuth(connection_commands::auth)),
    keyless("quit", -1, NoAuth(connection_commands::quit)),
    keyless("reset", 1, NoAuth(connection_commands::reset)),
    keyless("ping", -1, Local(connection_commands::ping)),
    keyless("echo", 2, Local(connection_commands::echo)),
    keyless("client", -2, Container),
    keyless("client|id", 2, Local(client::id)),
    keyless("client|getname", 2, Local(client::getname)),
    keyless("client|setname", 3, Local(client::setname)),
    keyless("client|setinfo", 4, Local(client::setinfo)),
    keyless("client|info", 2, Local(client::info)),
    keyless("client|list", -2, LocalAsync(|session, args| Box::pin(client::list(session, args)))),
    keyless("client|no-evict", 3, Local(client::ignore_flag)),
    keyless("client|no-touch", 3, Local(client::ignore_flag)),
    // Client libraries try this on each connection and expect the error, so it isn't reported as an unknown command.
    keyless("client|maint_notifications", -2, Local(|_, args| Err(unknown_subcommand(args)))),
    // Server
    keyless("info", -1, LocalAsync(|session, args| Box::pin(info::info(session, args)))),
    keyless("time", 1, Local(info::time)),
    keyless("role", 1, Local(info::role)),
    keyless("wait", 3, Local(info::wait)),
    keyless("config", -2, Container),
    keyless("config|get", -3, LocalAsync(|session, args| Box::pin(config::get(session, args)))),
    keyless("config|set", -4, Local(config::set)),
    keyless("command", -1, Local(describe::info)),
    keyless("command|info", -2, Local(describe::info)),
    keyless("command|count", 2, Local(describe::count)),
    keyless("command|list", 2, Local(describe::list)),
    keyless("command|docs", -2, Local(describe::docs)),
    keyless("command|getkeys", -3, Local(describe::getkeys)),
    keyless("cluster", -2, Container),
    keyless("cluster|slots", 2, Local(cluster::slots)),
    keyless("cluster|shards", 2, Local(cluster::shards)),
    keyless("cluster|nodes", 2, Local(cluster::nodes)),
    keyless("cluster|replicas", 3, Local(cluster::replicas)),
    keyless("cluster|slaves", 3, Local(cluster::replicas)),
    keyless("cluster|info", 2, Local(cluster::info)),
    keyless("cluster|myid", 2, Local(cluster::myid)),
    keyless("cluster|keyslot", 3, Local(cluster::keyslot)),
    keyless("readonly", 1, Local(|session, _| cluster::set_read_only(session, true))),
    keyless("readwrite", 1, Local(|session, _| cluster::set_read_only(session, false))),
    keyless("asking", 1, Local(|_, _| Ok(Resp::OK))),
    keyless("sentinel", -2, Container),
    keyless("sentinel|get-master-addr-by-name", 3, Local(sentinel::get_master_addr_by_name)),
    keyless("sentinel|master", 3, Local(sentinel::master)),
    keyless("sentinel|masters", 2, Local(sentinel::masters)),
    keyless("sentinel|sentinels", 3, Local(sentinel::sentinels)),
    keyless("sentinel|replicas", 3, Local(sentinel::replicas)),
    keyless("sentinel|slaves", 3, Local(sentinel::replicas)),
];
