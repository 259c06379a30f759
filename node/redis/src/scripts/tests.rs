//! Tests that run Lua scripts against a few in-memory keys, without a store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;

use super::compilation::Script;
use super::thread_pool::STACK_BYTES;
use super::{ScriptCall, vm};
use crate::overlay::{RedisValue, StoredValue, TxnOverlay};
use crate::protocol::reply::Reply;

const NOW_MS: u64 = 1_700_000_000_123;

fn stored_values(values: &[(&'static str, &'static str)]) -> BTreeMap<Bytes, StoredValue> {
    let held = |(key, value): &(&'static str, &'static str)| {
        let value = RedisValue::string(Bytes::from_static(value.as_bytes()), None);
        (
            Bytes::from_static(key.as_bytes()),
            StoredValue::Present(value),
        )
    };
    values.iter().map(held).collect()
}

fn call(text: &str, args: &[&'static str]) -> ScriptCall {
    let args = args.iter().map(|arg| Bytes::from_static(arg.as_bytes()));
    let args: Vec<Bytes> = args.collect();
    ScriptCall {
        script: Arc::new(Script::new(text.to_owned().into()).unwrap()),
        keys: args.clone(),
        arguments: args,
        may_write: true,
        seed: 0,
    }
}

/// Runs a script on three keys: `a` holds an integer, `t` holds a string, and `n` does not exist.
fn run_call(call: &ScriptCall) -> (TxnOverlay, Reply) {
    run_call_with_timeout(call, Duration::from_millis(300))
}

/// Runs a script with the time limit `time`, on a thread with the same stack size that a node gives
/// its script threads.
fn run_call_with_timeout(call: &ScriptCall, time: Duration) -> (TxnOverlay, Reply) {
    let mut held = stored_values(&[("a", "1"), ("t", "text")]);
    held.insert(Bytes::from_static(b"n"), StoredValue::Absent);
    let deadline = Instant::now() + time;
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        let run = || vm::run(call, TxnOverlay::new(NOW_MS, held), deadline);
        thread.spawn_scoped(scope, run).unwrap().join().unwrap()
    })
}

fn run(text: &str) -> Reply {
    let (overlay, reply) = run_call(&call(text, &["a", "t"]));
    overlay.abort_error.unwrap_or(reply)
}

#[track_caller]
fn expect(cases: &[(&str, Reply)]) {
    for (text, expected) in cases {
        assert_eq!(run(text), *expected, "{text}");
    }
}

#[track_caller]
fn expect_error(cases: &[(&str, &str)]) {
    for (text, expected) in cases {
        let (Reply::Error(message) | Reply::ScriptError(message)) = run(text) else {
            panic!("{text} is answered")
        };
        assert!(message.contains(expected), "{text}: {message}");
    }
}

fn text(text: &str) -> Reply {
    Reply::text(text)
}

#[test]
fn lua_values_convert_to_replies_as_in_redis() {
    let list = |replies: &[Reply]| Reply::List(replies.to_vec());
    expect(&[
        ("return 3.99", Reply::Number(3)),
        ("return '3.99'", text("3.99")),
        ("return true", Reply::Number(1)),
        ("return false", Reply::Null),
        ("return", Reply::Null),
        (
            "return {1, 'b', nil, 4}",
            list(&[Reply::Number(1), text("b")]),
        ),
        (
            "return {1, {true, false}}",
            list(&[Reply::Number(1), list(&[Reply::Number(1), Reply::Null])]),
        ),
        (
            "return redis.status_reply('FINE')",
            Reply::ScriptStatus("FINE".to_owned()),
        ),
        (
            "return {err = 'LATE it is'}",
            Reply::ScriptError("LATE it is".into()),
        ),
        (
            "return redis.error_reply('late')",
            Reply::ScriptError("ERR late".into()),
        ),
        (
            "return {KEYS[1], ARGV[2], #KEYS}",
            list(&[text("a"), text("t"), Reply::Number(2)]),
        ),
    ]);
}

#[test]
fn replies_convert_to_lua_values_as_in_redis() {
    expect(&[
        ("return redis.call('get', 'a') + 1", Reply::Number(2)),
        ("return redis.call('get', 'n') == false", Reply::Number(1)),
        ("return redis.call('set', 'n', 1).ok", text("OK")),
        (
            "redis.call('set', 'n', 0.5) return redis.call('get', 'n')",
            text("0.5"),
        ),
        ("return redis.call('mget', 'a', 'n', 't')[3]", text("text")),
        (
            "return redis.pcall('incr', 't').err",
            text("ERR value is not an integer or out of range"),
        ),
        ("return redis.call('time')[1]", text("1700000000")),
        (
            "local ok, e = pcall(redis.call, 'incr', 't') return {ok, e}",
            Reply::List(vec![
                Reply::Null,
                text("ERR value is not an integer or out of range"),
            ]),
        ),
    ]);
}

#[test]
fn errors_name_the_unsupported_command_or_global() {
    expect_error(&[
        ("redis.call('xadd', 'a', 1, 'b')", "'xadd'"),
        (
            "redis.call('flushdb')",
            "not allowed from script: 'flushdb'",
        ),
        ("redis.call('get')", "Wrong number of args"),
        ("redis.call('get', {})", "must be strings or integers"),
        ("redis.call()", "at least one argument"),
        ("return os.time()", "nonexistent global variable 'os'"),
        ("return io", "'io'"),
        ("return require('x')", "'require'"),
        ("return loadstring('return 1')", "'loadstring'"),
        ("x = 1", "global variable 'x'"),
        ("error('boom')", "ERR user_script:1: boom"),
        (
            "return redis.sha1hex(nil)",
            "ERR user_script:1: bad argument #1",
        ),
        ("error({err = 'MINE alone'})", "MINE alone script: "),
    ]);
}

#[test]
fn read_only_script_cannot_write() {
    let mut call = call("return redis.call('set', 'a', 1)", &[]);
    call.may_write = false;
    let (overlay, reply) = run_call(&call);
    assert!(!overlay.has_changes());
    assert!(matches!(reply, Reply::Error(message) if message.contains("read-only scripts: 'set'")));
    expect_error(&[(
        "#!lua flags=no-writes\nredis.call('del', 'a')",
        "read-only scripts",
    )]);
    expect(&[(
        "#!lua flags=no-writes\nreturn redis.call('get', 'a')",
        text("1"),
    )]);
}

#[test]
fn script_increment_is_committed_as_an_add() {
    let limiter = "local n = redis.call('INCR', KEYS[1]) if n == 2 then redis.call('PEXPIRE', KEYS[1], 500) end return n";
    let (overlay, reply) = run_call(&call(limiter, &["a"]));
    assert_eq!(reply, Reply::Number(2));
    let actions = overlay.actions(None);
    let [
        kv::Action {
            action: Some(kv::action::Action::Add(add)),
        },
    ] = &actions[..]
    else {
        panic!("{actions:?}")
    };
    assert_eq!(
        (add.by, add.expires_at_ms, add.renews),
        (1, NOW_MS + 500, true)
    );
}

#[test]
fn access_to_an_unread_key_is_recorded() {
    let (overlay, _) = run_call(&call(
        "while redis.call('get', 'b') == false do end",
        &["a"],
    ));
    let dependencies: Vec<&Bytes> = overlay.dependencies().iter().collect();
    assert_eq!(
        (overlay.unread_keys(), dependencies),
        (1, vec![&Bytes::from_static(b"b")])
    );
}

#[test]
fn runaway_scripts_are_stopped_by_the_limits() {
    let a = "local a = string.rep('a', 100000)";
    expect_error(&[
        ("while true do end", "nothing was done"),
        (
            "while true do pcall(function() while true do end end) end",
            "nothing was done",
        ),
        (
            "local function f() pcall(f) pcall(f) end f()",
            "nothing was done",
        ),
        (
            "local c = coroutine.wrap(function() while true do pcall(coroutine.yield) end end) while true do c() end",
            "nothing was done",
        ),
        (
            "local t = {} while true do pcall(function() t[#t + 1] = string.rep('x', 1000000) .. #t end) end",
            "nothing was done",
        ),
        ("return string.rep('x', 2 ^ 31 - 1)", "too large"),
        (
            &format!("{a} return a:find('.-.-.-.-b')"),
            "nothing was done",
        ),
        (
            &format!("{a} return a:rep(80):find(a:rep(40) .. 'b', 1, true)"),
            "pattern are too long",
        ),
        (
            "local t = {} for i = 1, 100 do t = {t, t} end return t",
            "nothing was done",
        ),
        (
            "local t = {} for i = 1, 90 do t = {t, t} end return cjson.encode(t)",
            "nothing was done",
        ),
        (
            "local t = {} for i = 1, 2000 do t = {t} end return cjson.encode(t)",
            "excessive depth",
        ),
        (
            "for i = 1, 9 do redis.call('set', i, string.rep('x', 1000000)) end",
            "wrote more than the limit",
        ),
    ]);
}

#[test]
fn libraries_behave_as_in_redis() {
    expect(&[
        (
            r#"return cjson.encode({1, 'a/"', {b = 1.5}, cjson.null, {}})"#,
            text(r#"[1,"a\/\"",{"b":1.5},null,{}]"#),
        ),
        (
            r#"local v = cjson.decode('{"a": [1, null, "é"], "n": 12}') return {v.a[3], v.n, v.a[2] == cjson.null}"#,
            Reply::List(vec![text("é"), Reply::Number(12), Reply::Number(1)]),
        ),
        (
            "local a, b = cmsgpack.unpack(cmsgpack.pack({-5, 300, 'x', 1.5}, {k = true})) return {a[1], a[2], a[3], a[4] * 2, b.k}",
            Reply::List(vec![
                Reply::Number(-5),
                Reply::Number(300),
                text("x"),
                Reply::Number(3),
                Reply::Number(1),
            ]),
        ),
        (
            "return struct.pack('>I2bs', 258, -1, 'x')",
            Reply::Bulk(Bytes::from_static(b"\x01\x02\xffx\0")),
        ),
        (
            "return {struct.unpack('<hc3', '\\254\\255abcd')}",
            Reply::List(vec![Reply::Number(-2), text("abc"), Reply::Number(6)]),
        ),
        (
            "return {bit.band(255, 15), bit.lshift(1, 31), bit.tohex(255, 4)}",
            Reply::List(vec![
                Reply::Number(15),
                Reply::Number(-2_147_483_648),
                text("00ff"),
            ]),
        ),
        (
            "return redis.sha1hex('')",
            text("da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        ),
        (
            "return {table.getn({1, 2}), unpack({5, 6})}",
            Reply::List(vec![Reply::Number(2), Reply::Number(5), Reply::Number(6)]),
        ),
    ]);
    expect_error(&[
        ("return cjson.decode('[1, ')", "invalid token"),
        ("return cjson.encode({[1] = 1, [100] = 1})", "sparse"),
        ("return cmsgpack.unpack('\\147\\1')", "Bad data format"),
        ("return struct.unpack('>I4', 'ab')", "too short"),
    ]);
}

#[test]
fn call_depth_is_limited() {
    expect_error(&[
        (
            "local function f() return 1 + f() end return f()",
            "stack overflow",
        ),
        (
            "local function f(x) return (x:gsub('.', f)) end return f('a')",
            "stack overflow",
        ),
        (
            "local t = setmetatable({}, {}) getmetatable(t).__index = function(t, k) return t[k] end return t.a",
            "stack overflow",
        ),
        ("local t = {} t[1] = t return t", "too large"),
        (
            "local function f() return coroutine.wrap(f)() end return f()",
            "C stack overflow",
        ),
    ]);
}

#[test]
fn exceeding_the_memory_limit_is_reported() {
    let greedy = "local t = {} while true do t[#t + 1] = string.rep('x', 1000000) .. #t end";
    let (overlay, _) = run_call_with_timeout(&call(greedy, &[]), Duration::from_mins(1));
    assert!(
        matches!(overlay.abort_error, Some(Reply::Error(message)) if message.contains("memory limit"))
    );
}

#[test]
fn random_numbers_differ_between_calls_but_not_between_runs() {
    let drawn = |seed| {
        run_call(&ScriptCall {
            seed,
            ..call("return math.random(1e9)", &[])
        })
        .1
    };
    assert_eq!(drawn(1), drawn(1));
    assert_ne!(drawn(1), drawn(2));
}

#[test]
fn unknown_shebang_flag_is_rejected() {
    assert!(Script::new("#!lua flags=no-writes,allow-oom\nreturn 1".into()).is_ok());
    assert!(Script::new("#!lua flags=no-write\nreturn 1".into()).is_err());
}

#[test]
fn script_that_fails_at_an_unsupported_command_has_no_effect() {
    let is_discarded = |rest: &str| {
        let (overlay, _) = run_call(&call(&format!("redis.call('set', 'n', 1) {rest}"), &[]));
        overlay.abort_error.is_some()
    };
    assert!(is_discarded("redis.call('xadd', 's', 1)"));
    assert!(is_discarded("return redis.pcall('dbsize')"));
    assert!(!is_discarded("redis.pcall('xadd', 's', 1) return 1"));
    assert!(!is_discarded("redis.call('incr', 't')"));
}

#[test]
fn unpack_has_the_limit_of_redis() {
    let list = "local t = {} for i = 1, 8000 do t[i] = i end";
    expect(&[(
        &format!("{list} return select('#', unpack(t, 11))"),
        Reply::Number(7990),
    )]);
    for unpack in ["unpack(t)", "table.unpack(t)", "unpack({}, -9000, 0)"] {
        expect_error(&[(
            &format!("{list} return {unpack}"),
            "too many results to unpack",
        )]);
    }
}

#[test]
fn every_copy_outside_of_lua_counts_against_the_memory_budget() {
    let many = "local s, t = string.rep('x', 1e6), {} for i = 1, 800 do t[i] = s end";
    for copy in [
        "struct.pack(string.rep('s', 800), unpack(t))",
        "redis.call('mget', unpack(t))",
        "cmsgpack.pack(t)",
        "cjson.encode(t)",
        "for i = 1, 200 do redis.call('exists', s .. i) end",
    ] {
        let mut stored = BTreeMap::new();
        // Mark the keys as already read, so that the run is not aborted in order to read them.
        stored.extend(
            (1..=200)
                .map(|i| {
                    (
                        format!("{}{i}", "x".repeat(1_000_000)).into(),
                        StoredValue::Absent,
                    )
                })
                .filter(|_| copy.contains("exists")),
        );
        let deadline = Instant::now() + Duration::from_mins(1);
        let (overlay, _) = vm::run(
            &call(&format!("{many} {copy}"), &[]),
            TxnOverlay::new(NOW_MS, stored),
            deadline,
        );
        let error = format!("{:?}", overlay.abort_error);
        assert!(error.contains("memory limit"), "{copy}: {error}");
    }
    expect(&[(&format!("{many} redis.log(0, unpack(t))"), Reply::Null)]);
    expect_error(&[
        (
            &format!("{many} for i = 1, 800 do t[i] = {{ok = s}} end return t"),
            "too large",
        ),
        (
            "return cmsgpack.unpack(string.rep('a', 9000))",
            "too many return values",
        ),
        (
            "return struct.unpack(string.rep('b', 9000), string.rep('a', 9000))",
            "too many results",
        ),
        (
            "return redis.call('del', string.byte(string.rep('a', 8000), 1, -1))",
            "too many arguments",
        ),
    ]);
}

#[test]
fn no_library_function_runs_long_without_an_interrupt() {
    let texts = "local a = string.rep('a', 1e6) local class = '[' .. string.rep('b', 1e5) .. 'a]*'";
    for search in [
        "a:find(class)",
        "a:match(class)",
        "a:gmatch(class)",
        "a:gsub(class, '')",
    ] {
        expect_error(&[(&format!("{texts} return {search}"), "pattern are too long")]);
    }
    let sort = "local a, t = string.rep('a', 4e6), {} for i = 1, 1e4 do t[i] = a end table.sort(t, string.upper)";
    expect_error(&[("return ('a,b'):split(',')", "split"), (sort, "script")]);
    expect(&[(
        &format!("{texts} return #a:match('[a-z]*')"),
        Reply::Number(1_000_000),
    )]);
}

#[test]
fn resp3_values_become_replies_of_their_type() {
    expect(&[
        ("return {double = 3}", Reply::Double("3".to_owned())),
        (
            "return {map = {a = 1}}",
            Reply::Pairs(vec![text("a"), Reply::Number(1)]),
        ),
        ("return {set = {a = true}}", Reply::Set(vec![text("a")])),
        (
            "return {big_number = '12'}",
            Reply::BigNumber("12".to_owned()),
        ),
        (
            "return {verbatim_string = {format = 'md', string = 'x'}}",
            Reply::Verbatim("md :x".into()),
        ),
        ("redis.setresp(3) return false", Reply::Boolean(false)),
        ("return {double = 'x'}", Reply::List(Vec::new())),
    ]);
}

#[test]
fn libraries_match_redis_in_edge_cases() {
    let yes = Reply::Number(1);
    expect(&[
        ("return (struct.unpack('Bc0', '\\2abc'))", text("ab")),
        (
            "return #struct.pack('!4bi', 1, 2) + struct.size('!bd')",
            Reply::Number(24),
        ),
        (
            "return type(select(2, pcall(cjson.decode, '{')))",
            text("string"),
        ),
        (
            "return cjson.decode('2.2250738585072011e-308') == 2.2250738585072011e-308",
            yes.clone(),
        ),
        (
            "return cjson.decode(cjson.encode('\\255\\0')) == '\\255\\0'",
            yes.clone(),
        ),
        (
            r#"return cjson.decode('"\\ud83d\\ude00\\u00e9"')"#,
            text("😀é"),
        ),
        (
            "math.randomseed(1.7e12) local a = math.random() math.randomseed(1.7e12 + 1) return a ~= math.random()",
            yes,
        ),
        (
            "math.randomseed(0) return math.random(1e6)",
            Reply::Number(170_829),
        ),
    ]);
    expect_error(&[
        ("return struct.unpack('c0', 'a')", "needs a previous size"),
        ("return struct.size('!3i')", "not a power of 2"),
        (r#"return cjson.decode('"\\ud83d"')"#, "escape code"),
        ("return cjson.decode('[1,]')", "Expected value"),
        ("return cjson.decode('1 2')", "Expected the end"),
        ("return math.random(0)", "interval is empty"),
    ]);
}

/// Runs the scripts in order on one thread, and so in one VM if it is kept. Returns their replies.
fn run_in_turn(texts: &[&str]) -> Vec<Reply> {
    let run = |text: &&str| {
        let deadline = Instant::now() + Duration::from_secs(10);
        let (overlay, reply) = vm::run(&call(text, &["secret"]), TxnOverlay::default(), deadline);
        overlay.abort_error.unwrap_or(reply)
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        let thread = thread.spawn_scoped(scope, || texts.iter().map(run).collect());
        thread.unwrap().join().unwrap()
    })
}

/// Visits every table that a script can reach. With `plant`, it tries to leave a mark in each. Otherwise it counts the marks.
fn walk_tables(plant: bool) -> String {
    format!(
        "local seen, marks = {{}}, 0
        local function walk(value)
            if type(getmetatable(value)) == 'table' then walk(getmetatable(value)) end
            if type(value) ~= 'table' or seen[value] then return end
            seen[value] = true
            for _, member in pairs(value) do walk(member) end
            if rawget(value, 'mark') or rawget(value, 1) == 'mark' then marks = marks + 1 end
            if {plant} then
                pcall(rawset, value, 'mark', true)
                pcall(table.insert, value, 1, 'mark')
                pcall(setmetatable, value, {{mark = true}})
            end
        end
        for _, root in ipairs({{_G, '', 0, true, walk, cjson.null, coroutine.create(walk)}}) do walk(root) end
        return marks"
    )
}

#[test]
fn script_leaves_nothing_in_any_table_for_the_next() {
    let replies = run_in_turn(&[&walk_tables(true), &walk_tables(false)]);
    assert_eq!(replies, [Reply::Number(0), Reply::Number(0)]);
}

#[test]
fn script_inherits_neither_settings_nor_failures() {
    let probe = "return {math.random(1000000), type(redis.call), tostring(redis.call('get', 'n'))}";
    for earlier in [
        "math.randomseed(7) redis.setresp(3)",
        "redis = nil",
        "redis.call('nope')",
        "local t = {} for i = 1, 1e6 do t[i] = i end",
        "while true do end",
    ] {
        assert_eq!(
            run_in_turn(&[earlier, probe])[1..],
            run_in_turn(&[probe]),
            "{earlier}"
        );
    }
}

#[test]
fn library_cannot_be_changed() {
    expect_error(&[
        ("string.upper = nil", "readonly"),
        ("redis.call = nil", "readonly"),
    ]);
}
