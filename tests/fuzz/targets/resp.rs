//! Feeds the RESP parser all at once and in chunks, and executes each parsed command on a set of values. The result
//! must not depend on the chunking, and each request must round-trip.
use bytes::BytesMut;
use orbweb_redis::commands::{self, CommandKind};
use orbweb_redis::glob;
use orbweb_redis::resp::{
    ProtocolError, RequestReader, RespLimits, RespRequest, RespVersion, write_push,
};
use orbweb_redis::values::{ValueCall, ValueOverlay};

use super::{outcome, size_bucket};

const LIMITS: RespLimits = RespLimits { args_max: 12, bytes_max: 400 };
const NO_LIMITS: RespLimits = RespLimits { args_max: usize::MAX, bytes_max: usize::MAX };
/// The maximum number of commands executed per input. Each may create a value of several megabytes.
const COMMANDS_MAX: usize = 16;

/// The arguments of each request; empty for a request that was too large.
type Requests = Vec<Vec<Vec<u8>>>;

pub(crate) fn run(input: &[u8]) -> u64 {
    let whole = read(input, usize::MAX, LIMITS);
    for chunk_size in [1, 7] {
        assert_eq!(
            read(input, chunk_size.max(input.len() / 1_024), LIMITS),
            whole,
            "chunking changes the result"
        );
    }
    let (requests, error) = whole;
    let (mut values, mut replies) = (ValueOverlay::default(), Vec::new());
    for request in requests.iter().filter(|args| !args.is_empty()).take(COMMANDS_MAX) {
        let args: Vec<_> = request.iter().map(Vec::as_slice).collect();
        let mut written = BytesMut::new();
        write_push(&args, RespVersion::Two, &mut written);
        assert_eq!(read(&written, usize::MAX, NO_LIMITS), (vec![request.clone()], None));
        replies.push(execute(&args, &mut values));
    }
    outcome((
        error.map(|it| std::mem::discriminant(&it)),
        size_bucket(requests.len()),
        replies.last(),
    ))
}

fn read(bytes: &[u8], chunk: usize, limits: RespLimits) -> (Requests, Option<ProtocolError>) {
    let (mut reader, mut input, mut requests) =
        (RequestReader::default(), BytesMut::new(), Vec::new());
    for chunk in bytes.chunks(chunk) {
        input.extend_from_slice(chunk);
        while let Some(next) = reader.next(&mut input, limits).transpose() {
            requests.push(match next {
                Ok(RespRequest::Command(args)) => args.iter().map(|it| it.to_vec()).collect(),
                Ok(RespRequest::TooLarge) => Vec::new(),
                Err(error) => return (requests, Some(error)),
            });
        }
    }
    (requests, None)
}

/// Returns the command's name and the first byte of its reply.
fn execute(args: &[&[u8]], values: &mut ValueOverlay) -> (&'static str, u8) {
    let found = commands::lookup(args);
    let reply = match found.as_ref().map(|command| command.kind) {
        Ok(CommandKind::Read(plan) | CommandKind::Write(plan)) => {
            let plan = plan(&ValueCall {
                args,
                database: 0,
                now_ms: 1_800_000_000_000,
                layout: orbweb_protocol::value::Layout::UNGROUPED,
            });
            plan.map_or_else(|error| error, |plan| plan.run_on(values))
        }
        Ok(_) => {
            let [.., pattern, name] = args else { return ("", 0) };
            let pattern = &pattern[..pattern.len().min(glob::PATTERN_BYTES_MAX)];
            return ("", glob::matches(pattern, name).into());
        }
        Err(error) => error.to_reply(args),
    };
    let mut out = BytesMut::new();
    reply.write(RespVersion::Three, &mut out);
    if out[0] == b'-' {
        assert_eq!(out.iter().position(|byte| *byte == b'\n'), Some(out.len() - 1), "{reply:?}");
    }
    (found.map_or("", |command| command.name), out[0])
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    [
        "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$2\r\n10\r\n*2\r\n$4\r\nincr\r\n$1\r\nk\r\n",
        "*0\r\n*-1\r\n\r\n*1\r\n$500\r\nab",
        "set k \"a\\x41\\n\" nx get px 9223372036854775807\nget 'k'\r\ngetex k exat 1\n",
        "set k 1.5e3 ex 10\nincrbyfloat k -.25E-2\nexpire k -9223372036854775808 lt\npexpiretime k\n",
        "setrange k 5 abc\ngetrange k -9223372036854775808 9223372036854775807\nappend k x\n",
        "msetnx a 1 b 2\nrename a c\ncopy b c db 1 replace\nmove b 15\ndecrby c 7\nmget a b c\n",
        "hset h a 1 b x\nhincrby h a 9\nhincrbyfloat h a .5\nhrandfield h -3 withvalues\nhscan h 0 match a*\n",
        "rpush l a b a\nlinsert l after a c\nlpos l a rank -1 count 0\nlmove l m left right\nlmpop 2 l m left count 9\n",
        "zadd z ch 1 a inf b\nsadd s a 7\nzunionstore u 2 z s weights 0 2\nzrange u (0 inf byscore limit 1 -1\nspop s 5\n",
        "psubscribe *[^a-c\\]]?* name\nclient nothing\nnothing \"a\\r\\nb\"\n",
    ]
    .map(|seed| seed.as_bytes().to_vec())
    .into()
}
