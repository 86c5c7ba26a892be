//! The table of all commands.
use super::CommandKind::{
    self, Family, Greeting, Local, Publish, Read, Script, Subscribe, Survey, Transaction,
    Unsubscribe, Write,
};
use super::{KeyPlaces, RedisCommand, describe, unknown_subcommand};
use crate::bus::BusSpace::{Redis, RedisSharded};
use crate::redis::pubsub::TopicFamily;
use crate::redis::surveys::RedisSurvey;
use crate::redis::transaction::{self, TransactionVerb};
use crate::redis::values::expiry::{self, EX, EXAT, PX, PXAT};
use crate::redis::values::{moves, strings};
use crate::redis::{client, greeting, info, sentinel};

const NO_KEY: KeyPlaces = KeyPlaces { first: 0, last: 0, step: 0 };
const ONE: KeyPlaces = KeyPlaces { first: 1, last: 1, step: 1 };
const TWO: KeyPlaces = KeyPlaces { first: 1, last: 2, step: 1 };
const ALL: KeyPlaces = KeyPlaces { first: 1, last: -1, step: 1 };
const PAIRS: KeyPlaces = KeyPlaces { first: 1, last: -1, step: 2 };

const fn keyed(name: &'static str, arity: i8, keys: KeyPlaces, kind: CommandKind) -> RedisCommand {
    RedisCommand { name, arity, kind, keys }
}

const fn row(name: &'static str, arity: i8, kind: CommandKind) -> RedisCommand {
    keyed(name, arity, NO_KEY, kind)
}

pub(super) static COMMANDS: &[RedisCommand] = &[
    // Strings
    keyed("get", 2, ONE, Read(strings::get)),
    keyed("mget", -2, ALL, Read(strings::mget)),
    keyed("strlen", 2, ONE, Read(strings::strlen)),
    keyed("getrange", 4, ONE, Read(strings::getrange)),
    keyed("substr", 4, ONE, Read(strings::getrange)),
    keyed("set", -3, ONE, Write(strings::set)),
    keyed("setnx", 3, ONE, Write(strings::setnx)),
    keyed("setex", 4, ONE, Write(|call| strings::setex(call, EX))),
    keyed("psetex", 4, ONE, Write(|call| strings::setex(call, PX))),
    keyed("mset", -3, PAIRS, Write(strings::mset)),
    keyed("msetnx", -3, PAIRS, Write(strings::msetnx)),
    keyed("getset", 3, ONE, Write(strings::getset)),
    keyed("getdel", 2, ONE, Write(strings::getdel)),
    keyed("getex", -2, ONE, Write(strings::getex)),
    keyed("incr", 2, ONE, Write(|call| strings::add(call, 1))),
    keyed("decr", 2, ONE, Write(|call| strings::add(call, -1))),
    keyed("incrby", 3, ONE, Write(strings::incrby)),
    keyed("decrby", 3, ONE, Write(strings::decrby)),
    keyed("incrbyfloat", 3, ONE, Write(strings::incrbyfloat)),
    keyed("append", 3, ONE, Write(strings::append)),
    keyed("setrange", 4, ONE, Write(strings::setrange)),
    // Their ends
    keyed("ttl", 2, ONE, Read(|call| expiry::ttl(call, EX))),
    keyed("pttl", 2, ONE, Read(|call| expiry::ttl(call, PX))),
    keyed("expiretime", 2, ONE, Read(|call| expiry::ttl(call, EXAT))),
    keyed("pexpiretime", 2, ONE, Read(|call| expiry::ttl(call, PXAT))),
    keyed("expire", -3, ONE, Write(|call| expiry::expire(call, EX))),
    keyed("pexpire", -3, ONE, Write(|call| expiry::expire(call, PX))),
    keyed("expireat", -3, ONE, Write(|call| expiry::expire(call, EXAT))),
    keyed("pexpireat", -3, ONE, Write(|call| expiry::expire(call, PXAT))),
    keyed("persist", 2, ONE, Write(expiry::persist)),
    // Keys
    keyed("exists", -2, ALL, Read(moves::exists)),
    keyed("touch", -2, ALL, Read(moves::exists)),
    keyed("type", 2, ONE, Read(moves::type_of)),
    keyed("del", -2, ALL, Write(moves::del)),
    keyed("unlink", -2, ALL, Write(moves::del)),
    keyed("rename", 3, TWO, Write(|call| moves::rename(call, true))),
    keyed("renamenx", 3, TWO, Write(|call| moves::rename(call, false))),
    keyed("copy", -3, TWO, Write(moves::copy)),
    keyed("move", 3, ONE, Write(moves::move_to)),
    // Databases
    row("select", 2, Local(greeting::select)),
    row("scan", -2, Survey(RedisSurvey::Scan)),
    row("keys", 2, Survey(RedisSurvey::Keys)),
    row("dbsize", 1, Survey(RedisSurvey::Size)),
    row("flushdb", -1, Survey(RedisSurvey::Flush { all: false })),
    row("flushall", -1, Survey(RedisSurvey::Flush { all: true })),
    // Transactions
    row("multi", 1, Transaction(TransactionVerb::Multi)),
    row("exec", 1, Transaction(TransactionVerb::Exec)),
    row("discard", 1, Transaction(TransactionVerb::Discard)),
    keyed("watch", -2, ALL, Transaction(TransactionVerb::Watch)),
    row("unwatch", 1, Local(transaction::unwatch)),
    // Scripts
    row("eval", -3, Script),
    row("evalsha", -3, Script),
    row("eval_ro", -3, Script),
    row("evalsha_ro", -3, Script),
    row("script", -2, Family),
    row("script|load", 3, Script),
    row("script|exists", -3, Script),
    row("script|flush", -2, Script),
    row("script|kill", 2, Script),
    // Messages
    row("publish", 3, Publish(Redis)),
    row("spublish", 3, Publish(RedisSharded)),
    row("subscribe", -2, Subscribe(TopicFamily::Channels)),
    row("psubscribe", -2, Subscribe(TopicFamily::Patterns)),
    row("ssubscribe", -2, Subscribe(TopicFamily::Sharded)),
    row("unsubscribe", -1, Unsubscribe(TopicFamily::Channels)),
    row("punsubscribe", -1, Unsubscribe(TopicFamily::Patterns)),
    row("sunsubscribe", -1, Unsubscribe(TopicFamily::Sharded)),
    row("pubsub", -2, Family),
    row("pubsub|channels", -2, Survey(RedisSurvey::Channels(Redis))),
    row("pubsub|shardchannels", -2, Survey(RedisSurvey::Channels(RedisSharded))),
    row("pubsub|numsub", -2, Survey(RedisSurvey::Subscribers(Redis))),
    row("pubsub|shardnumsub", -2, Survey(RedisSurvey::Subscribers(RedisSharded))),
    row("pubsub|numpat", 2, Survey(RedisSurvey::Patterns)),
    // The connection
    row("hello", -1, Greeting(greeting::hello)),
    row("auth", -2, Greeting(greeting::auth)),
    row("quit", -1, Greeting(greeting::quit)),
    row("reset", 1, Greeting(greeting::reset)),
    row("ping", -1, Local(greeting::ping)),
    row("echo", 2, Local(greeting::echo)),
    row("client", -2, Family),
    row("client|id", 2, Local(client::id)),
    row("client|getname", 2, Local(client::getname)),
    row("client|setname", 3, Local(client::setname)),
    row("client|setinfo", 4, Local(client::setinfo)),
    row("client|info", 2, Local(client::info)),
    row("client|list", -2, Local(client::list)),
    row("client|no-evict", 3, Local(client::switch)),
    row("client|no-touch", 3, Local(client::switch)),
    // Libraries try it on each connection and expect this error, so operators needn't hear of it.
    row("client|maint_notifications", -2, Local(|_, words| Err(unknown_subcommand(words)))),
    // The node
    row("info", -1, Local(info::info)),
    row("time", 1, Local(info::time)),
    row("role", 1, Local(info::role)),
    row("wait", 3, Local(info::wait)),
    row("cluster", -2, Local(info::cluster)),
    row("config", -2, Family),
    row("config|get", -3, Local(info::config_get)),
    row("command", -1, Local(describe::info)),
    row("command|info", -2, Local(describe::info)),
    row("command|count", 2, Local(describe::count)),
    row("command|list", 2, Local(describe::list)),
    row("command|docs", -2, Local(describe::docs)),
    row("sentinel", -2, Family),
    row("sentinel|get-master-addr-by-name", 3, Local(sentinel::address)),
    row("sentinel|master", 3, Local(sentinel::master)),
    row("sentinel|masters", 2, Local(sentinel::masters)),
    row("sentinel|sentinels", 3, Local(sentinel::sentinels)),
    row("sentinel|replicas", 3, Local(sentinel::replicas)),
    row("sentinel|slaves", 3, Local(sentinel::replicas)),
];
