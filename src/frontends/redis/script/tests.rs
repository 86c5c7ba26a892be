//! Tests of the script limits, and of the pattern matcher against Lua's own. `tests/e2e/test_redis_scripts.py` compares
//! the rest with Redis.
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use orbweb_protocol::time;

/// An attempt without a CPU time limit, which a slow machine would reach before the limit under test.
fn attempt(source: &str, arguments: &[&str]) -> ScriptAttempt {
    let mut attempt = timed_attempt(source, arguments);
    attempt.limits.cpu_time = Duration::MAX;
    attempt
}

/// An attempt with limits that are soon reached.
fn timed_attempt(source: &str, arguments: &[&str]) -> ScriptAttempt {
    let call = ScriptCall {
        script: Script::compile(source.to_owned().into()).expect("a valid script").into(),
        keys: Vec::new(),
        argv: arguments.iter().map(|it| Bytes::copy_from_slice(it.as_bytes())).collect(),
        caller: ScriptCaller { database: 0, rights: PortRights::ALL },
        may_write: true,
        layout: ClusterLayout::new(Default::default()).into(),
    };
    ScriptAttempt::new(
        call.into(),
        ValueOverlay::default(),
        Bus::standalone(MemoryBudget::default()),
        time::wall_time,
        ScriptLimits {
            instructions: 2_000_000,
            cpu_time: Duration::from_secs(1),
            memory_bytes: ScriptLimits::MEMORY_BYTES_MIN,
        },
    )
}

fn assert_fails(result: Result<Resp, Resp>, expected: &str, source: &str) {
    let (Ok(reply) | Err(reply)) = result;
    let is_match = matches!(&reply, Resp::Error(text) if text.contains(expected));
    assert!(is_match, "{source}: {:.200}, not {expected}", format!("{reply:?}"));
}

#[test]
fn a_large_script_is_rejected_only_while_others_use_the_memory_budget() {
    let memory = MemoryBudget::new(64 << 20);
    let first = reserve_memory(&memory, 10 << 20).expect("no other script holds memory");
    assert_eq!(reserve_memory(&memory, 1 << 20).err(), Some(OOM));
    assert!(reserve_memory(&memory, UNTRACKED_BYTES_MAX).is_ok());
    drop(first);
    assert!(reserve_memory(&memory, 1 << 20).is_ok());
}

#[test]
fn long_running_scripts_are_aborted() {
    for source in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local function again() return again() end again()",
        "xpcall(function() while true do end end, function() while true do end end)",
        "xpcall(error, function() while true do end end)",
        "return ('a'):rep(40):find(('a*'):rep(40) .. 'b')",
        "return pcall(string.gsub, ('a'):rep(60000), '.-.-b', '')",
        "local s = ('a'):rep(1e6) return s:find(s:sub(1, 60000) .. 'b', 1, true)",
        "local t = {} for n = 1, 1e5 do t[n] = -n end table.sort(t)",
        "local t = {} for n = 1, 60 do t = {t, t} end return cjson.encode(t)",
        "local t = {} for n = 1, 16 do t = {t, t, t, t} end return cmsgpack.pack(t)",
        "return struct.size((' '):rep(1e7))",
        // Few instructions, but each is expensive.
        "local s = ('a'):rep(2e6) while true do s:upper() end",
    ] {
        let result = sandbox::run(&mut timed_attempt(source, &[]));
        assert!(result.is_err(), "{source} was not aborted");
        assert_fails(result, "instructions", source);
    }
}

/// Without the patch of `build.rs`, the strings have one hash, and interning them takes a billion comparisons.
#[test]
fn many_similar_strings_stay_within_the_time_limit() {
    let source = "local jobs, data = {}, ('x'):rep(200)
        for id = 100000, 149999 do jobs[#jobs + 1] = id .. data end
        return #jobs";
    let mut attempt = attempt(source, &[]);
    attempt.limits = ScriptLimits::for_node(&MemoryBudget::default());
    assert_eq!(sandbox::run(&mut attempt), Ok(Resp::Integer(50_000)));
}

#[test]
fn scripts_that_exceed_the_memory_limit_are_aborted() {
    for source in [
        "local s = 'a' while true do s = s .. s end",
        "local t = {} for n = 1, 60 do t = {t, t} end return t",
        "local t = {} t[1] = t return t",
        "local s, t = ('a'):rep(1e6), {} for n = 1, 100 do t[n] = s end return t",
    ] {
        let result = sandbox::run(&mut attempt(source, &[]));
        assert!(result.is_err(), "{source} was not aborted");
        assert_fails(result, "bytes; nothing was written", source);
    }
}

#[test]
fn json_may_have_a_thousand_levels() {
    let source = "return cjson.encode(cjson.decode(ARGV[1]))";
    let deepest = format!("{}1{}", r#"{"a":[0,"#.repeat(500), "]}".repeat(500));
    assert_eq!(sandbox::run(&mut attempt(source, &[&deepest])), Ok(Resp::bulk(&deepest)));
    assert_fails(
        sandbox::run(&mut attempt(source, &[&format!("[{deepest}]")])),
        "too many nested",
        source,
    );
}

#[test]
fn errors_of_wrapped_functions_name_no_source_file() {
    let source = "return unpack({}, 1, 1e5)";
    assert_fails(sandbox::run(&mut attempt(source, &[])), "ERR sandbox:", source);
}

#[test]
fn library_functions_reject_input_that_would_block_in_c() {
    for (source, expected) in [
        ("table.insert({}, -2^31, 1)", "out of bounds"),
        ("return unpack({}, -2^31, 2^31 - 1)", "out of bounds"),
        ("error(#(''):rep(2^31 - 1) .. ' bytes')", "0 bytes"),
        ("return ('a'):find(('a?'):rep(1e5))", "longer than"),
        ("error(('a'):rep(30000):match(('a?'):rep(30000)):len() .. ' fit')", "30000 fit"),
        (
            "local function deep() local _, why = pcall(deep) error(why, 0) end deep()",
            "stack overflow",
        ),
        ("local function deep() table.sort({1, 2}, deep) end deep()", "stack overflow"),
        ("return cjson.decode(('['):rep(1e5))", "too many nested"),
        ("local t = {} t.t = t return cjson.encode(t)", "excessive nesting"),
        (
            "local t = {} for n = 1, 7996 do t[n] = 'k' end return redis.call('mget', unpack(t))",
            "too many arguments",
        ),
        ("return cmsgpack.unpack(('\\145'):rep(1e5))", "nested tables"),
        ("return cmsgpack.unpack('\\221\\255\\255\\255\\255')", "Missing bytes"),
        ("return cmsgpack.unpack(('\\1'):rep(1e5))", "too many results"),
        ("return cmsgpack.unpack(('\\161a'):rep(1e5))", "too many"),
        ("return struct.unpack(('c'):rep(1e5), ('a'):rep(1e5))", "too many"),
        ("local s = ('a'):rep(6e6) return cmsgpack.pack(s, s)", "can't pack more"),
        ("local s = ('a'):rep(6e6) return struct.pack('ss', s, s)", "can't pack more"),
        (
            "local s = ('a'):rep(1e6) while true do redis.call('publish', 'c', s) end",
            "needs more than 50331648 bytes",
        ),
    ] {
        assert_fails(sandbox::run(&mut attempt(source, &[])), expected, source);
    }
}

#[test]
fn a_script_cannot_escape_the_sandbox() {
    let source = "local names = {} for name in pairs(_G) do names[#names + 1] = name end \
        table.sort(names) return {table.concat(names, ' '), type(string.dump), type(string.gfind)}";
    let names = "ARGV KEYS _G _VERSION assert cjson error getmetatable ipairs math next pairs pcall rawequal rawget \
        rawset redis select setmetatable string table tonumber tostring type unpack xpcall";
    let expected = [names, "nil", "nil"].map(Resp::bulk).to_vec();
    assert_eq!(sandbox::run(&mut attempt(source, &[])), Ok(Resp::Array(expected)));
    let compiled = mlua::Lua::new().load("return 1").into_function().expect("Lua").dump(true);
    let checked = Script::compile(compiled.clone().into());
    assert_fails(checked.map(|_| Resp::OK), "Error compiling", "compiled code");
    let checked = Script::compile([b"#!lua\n", &compiled[..]].concat().into());
    assert_fails(checked.map(|_| Resp::OK), "Error compiling", "compiled code after a shebang");
}

#[test]
fn scripts_share_no_state() {
    let check = "return {string.upper('a'), ('b'):upper(), bit.tohex(1, 1), type(redis.call), type(cjson.encode), \
        #KEYS, type(rawget(_G, 'left')), type(select(2, pcall(function() return left end)))}";
    let expected = sandbox::run(&mut attempt(check, &[]));
    assert!(
        matches!(&expected, Ok(Resp::Array(items)) if items[0] == Resp::bulk("A")),
        "{expected:?}"
    );
    for change in [
        "string.upper = string.lower",
        "_G.string.upper = string.lower",
        "getmetatable('').__index.upper = string.lower",
        "setmetatable(string, {__index = error}) string.upper = nil",
        "bit.tohex, redis.call, cjson.encode = nil",
        "KEYS[1] = 'key'",
        "rawset(_G, 'left', {})",
        "getmetatable(_G).__index = function() return {} end",
        "setmetatable(_G, nil) left = {}",
    ] {
        for source in [change, &format!("local _ = {{string, bit, redis, cjson}} {change}")] {
            assert!(sandbox::run(&mut attempt(source, &[])).is_ok(), "{source} was aborted");
            assert_eq!(sandbox::run(&mut attempt(check, &[])), expected, "after {source}");
        }
    }
}

#[test]
fn a_run_uses_the_bytecode_and_not_the_source() {
    let mut attempt = attempt("return 1", &[]);
    let call = Arc::get_mut(&mut attempt.call).expect("the only reference");
    Arc::get_mut(&mut call.script).expect("the only reference").source = "return 2".into();
    assert_eq!(sandbox::run(&mut attempt), Ok(Resp::Integer(1)));
}

#[test]
fn a_missing_key_aborts_a_script_even_inside_pcall() {
    let mut attempt =
        attempt("pcall(redis.pcall, 'get', 'k') redis.call('publish', 'c', 'm')", &[]);
    assert!(sandbox::run(&mut attempt).is_err());
    assert_eq!((attempt.missing_keys.len(), attempt.messages.len()), (1, 0));
}

/// A script that returns the result of each pattern function for one string.
const ALL_SEARCHES: &str = "local text, pattern, told = ARGV[1], ARGV[2], {}
    local function tell(...) for at = 1, select('#', ...) do told[#told + 1] = tostring((select(at, ...))) end end
    for _, from in ipairs{1, 0, 3, -2, 99} do tell(text:find(pattern, from)) tell(text:match(pattern, from)) end
    tell(text:find(pattern, 1, true))
    for a, b in text:gmatch(pattern) do tell(a, b) end
    tell(text:gsub(pattern, '<%1%%%0>')) tell(text:gsub(pattern, {a = 1, b = false}, 2))
    tell(text:gsub(pattern, function(a, b) return b end))
    return table.concat(told, '|')";

fn pattern() -> impl Strategy<Value = String> {
    let set =
        select(&["a", "b", ".", "%d", "%A", "%s", "%.", "[ab]", "[^a]", "[]0-9-]", "[%p ]"][..]);
    let repetition = (set, select(&["", "", "*", "+", "-", "?"][..]))
        .prop_map(|(set, quantifier)| [set, quantifier].concat());
    let item = prop_oneof![
        4 => repetition.clone(),
        2 => (repetition.clone(), repetition.clone()).prop_map(|(a, b)| format!("({a}{b})")),
        1 => repetition.prop_map(|repetition| format!("(({repetition})b?)")),
        2 => select(&["()", "%b()", "%baa", "%f[%a]", "%f[%z]", "^", "$"][..]).prop_map(str::to_owned),
    ];
    let first = select(&["", "", "^", "(a?.)%1"][..]);
    (first, prop::collection::vec(item, 0..4))
        .prop_map(|(first, items)| first.to_owned() + &items.concat())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn the_libraries_reject_any_input_without_a_panic(
        format in "[<>! xbBhHlLTiIfdcs0-9]{0,8}",
        data in prop::collection::vec(any::<u8>(), 0..24),
        offset in select(&["1", "0", "-1", "3", "99", "1e300", "0/0"][..]),
    ) {
        let data: String = data.iter().map(|byte| format!("\\{byte}")).collect();
        let source = format!(
            "local f, d, n = '{format}', '{data}', {offset} pcall(struct.size, f) pcall(struct.unpack, f, d, n) \
            pcall(struct.pack, f, n, n, d, n) pcall(cmsgpack.unpack, d) pcall(cmsgpack.unpack_limit, d, n, n) \
            bit.tohex(n, n) bit.lshift(n, n) return 1"
        );
        prop_assert_eq!(sandbox::run(&mut attempt(&source, &[])), Ok(Resp::Integer(1)));
    }

    #[test]
    fn patterns_match_like_those_of_lua(text in "[aab1 .()-]{0,9}", pattern in pattern()) {
        let lua = mlua::Lua::new();
        lua.globals().set("ARGV", [&*text, &*pattern]).expect("a global");
        let expected: String = lua.load(ALL_SEARCHES).eval().expect("a valid pattern");
        let found = sandbox::run(&mut attempt(ALL_SEARCHES, &[&text, &pattern]));
        prop_assert_eq!(found, Ok(Resp::bulk(expected)));
    }
}
