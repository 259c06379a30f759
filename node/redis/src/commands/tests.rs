//! Tests of the replies of Redis data commands and of the changes that they make. The commands run
//! on an in-memory `TxnOverlay` with a few keys.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::args::CommandArgs;
use super::{ALL, CommandHandler, lookup};
use crate::overlay::{RedisValue, StoredValue, TxnOverlay};
use crate::protocol::inline_commands;
use crate::protocol::reply::Reply;

const NOW_MS: u64 = 1_700_000_000_000;

/// Runs a sequence of commands in one in-memory transaction, starting from given key values.
struct CommandFixture {
    stored: BTreeMap<Bytes, StoredValue>,
    overlay: TxnOverlay,
}

impl CommandFixture {
    fn new(values: &[(&'static str, &'static str)]) -> Self {
        let stored = values.iter().map(|(key, value)| {
            let value = RedisValue::string(Bytes::from_static(value.as_bytes()), None);
            (
                Bytes::from_static(key.as_bytes()),
                StoredValue::Present(value),
            )
        });
        let stored: BTreeMap<Bytes, StoredValue> = stored.collect();
        Self {
            overlay: TxnOverlay::new(NOW_MS, stored.clone()),
            stored,
        }
    }

    fn run(&mut self, line: &str) -> Reply {
        let args = inline_commands::split_args(line.as_bytes()).unwrap();
        let spec = lookup(&args[0]).unwrap();
        assert!(spec.accepts_arg_count(args.len()), "{line}");
        match spec.handler {
            CommandHandler::Data(_, run) => {
                run(&mut self.overlay, CommandArgs(&args)).unwrap_or_else(|error| error)
            }
            CommandHandler::Subscribe(..)
            | CommandHandler::Local(_)
            | CommandHandler::Multi(_)
            | CommandHandler::Script(_)
            | CommandHandler::Standalone(_) => {
                panic!("{line} is not about data")
            }
        }
    }

    /// Runs each command line and asserts that it returns the expected reply.
    fn expect(&mut self, lines: &[(&str, Reply)]) {
        for (line, expected) in lines {
            assert_eq!(self.run(line), *expected, "{line}");
        }
    }
}

fn text(text: &str) -> Reply {
    Reply::text(text)
}

#[test]
fn command_table_is_sorted_and_lookup_ignores_case() {
    assert!(ALL.is_sorted_by(|one, other| one.name < other.name));
    assert_eq!(lookup(b"GeTeX").map(|spec| spec.name), Some("getex"));
    assert!(lookup(b"xadd").is_none() && lookup(&[b'a'; 99]).is_none() && lookup(b"").is_none());
}

#[test]
fn set_applies_its_options() {
    let ok = || Reply::OK;
    CommandFixture::new(&[("a", "1")]).expect(&[
        ("set a 2 nx", Reply::Null),
        ("set b 2 xx", Reply::Null),
        ("set b 2 nx ex 10", ok()),
        ("ttl b", Reply::Number(10)),
        ("set b 3 keepttl", ok()),
        ("pttl b", Reply::Number(10_000)),
        ("set b 4 get", text("3")),
        ("ttl b", Reply::Number(-1)),
        ("set b 5 ifeq 3", Reply::Null),
        ("set b 5 ifeq 4", ok()),
        ("set c 1 ifne 1", ok()),
        ("set c 1 ifne 1", Reply::Null),
        ("setnx c 2", Reply::Number(0)),
        ("setnx d 2", Reply::Number(1)),
        ("set d 1 exat 5", ok()),
        ("exists d", Reply::Number(0)),
    ]);
}

#[test]
fn set_rejects_invalid_option_combinations() {
    for options in [
        "nx xx",
        "ex 1 px 1",
        "ex 1 keepttl",
        "ex",
        "ifeq",
        "nx ifeq 1",
        "what",
    ] {
        let reply = CommandFixture::new(&[]).run(&format!("set a 1 {options}"));
        assert_eq!(reply, Reply::error("ERR syntax error"), "{options}");
    }
    let invalid = Reply::error("ERR invalid expire time in 'set' command");
    for time in ["0", "-1", "9223372036854775807"] {
        assert_eq!(
            CommandFixture::new(&[]).run(&format!("set a 1 ex {time}")),
            invalid
        );
    }
}

#[test]
fn only_integer_values_can_be_incremented() {
    let limit = i64::MAX.to_string();
    let not_a_number = || Reply::error("ERR value is not an integer or out of range");
    let overflow = || Reply::error("ERR increment or decrement would overflow");
    let mut fixture = CommandFixture::new(&[("a", "10"), ("text", "ten"), ("spaced", " 1")]);
    fixture.expect(&[
        ("incr a", Reply::Number(11)),
        ("decrby a 5", Reply::Number(6)),
        ("incrby new -3", Reply::Number(-3)),
        ("incr text", not_a_number()),
        ("incr spaced", not_a_number()),
        ("incrby a 1.5", not_a_number()),
        (&format!("incrby a {limit}"), overflow()),
        ("get a", text("6")),
    ]);
}

#[test]
fn increments_and_ttl_are_committed_as_one_action() {
    let mut fixture = CommandFixture::new(&[("hits", "4")]);
    fixture.expect(&[
        ("incr hits", Reply::Number(5)),
        ("expire hits 60", Reply::Number(1)),
        ("incr hits", Reply::Number(6)),
    ]);
    let actions = fixture.overlay.actions(None);
    let [one] = &actions[..] else {
        panic!("{actions:?}")
    };
    let Some(meridian_proto::kv::v1::action::Action::Add(add)) = &one.action else {
        panic!("{one:?}")
    };
    assert_eq!(
        (add.by, add.expires_at_ms, add.renews),
        (2, NOW_MS + 60_000, true)
    );
}

#[test]
fn string_ranges_can_be_read_and_written() {
    CommandFixture::new(&[("a", "Hello")]).expect(&[
        ("getrange a 1 3", text("ell")),
        ("getrange a -3 -1", text("llo")),
        ("getrange a 0 99", text("Hello")),
        ("getrange a 3 1", text("")),
        ("getrange a -1 -3", text("")),
        ("getrange none 0 -1", text("")),
        ("setrange a 7 x", Reply::Number(8)),
        ("get a", Reply::Bulk(Bytes::from_static(b"Hello\0\0x"))),
        ("setrange none 3 ''", Reply::Number(0)),
        (
            "setrange a -1 x",
            Reply::error("ERR offset is out of range"),
        ),
        ("append b xy", Reply::Number(2)),
        ("append b z", Reply::Number(3)),
        ("strlen b", Reply::Number(3)),
        ("getset b 1", text("xyz")),
        ("getdel b", text("1")),
        ("strlen b", Reply::Number(0)),
    ]);
}

#[test]
fn several_keys_are_set_together_or_not_at_all() {
    let arity = |name| {
        Reply::error(format!(
            "ERR wrong number of arguments for '{name}' command"
        ))
    };
    CommandFixture::new(&[("a", "1")]).expect(&[
        ("msetnx b 1 a 2", Reply::Number(0)),
        ("exists a b a", Reply::Number(2)),
        ("msetnx b 1 c 2", Reply::Number(1)),
        ("mset a 5 b 6", Reply::OK),
        ("mset a 5 b", arity("mset")),
        (
            "mget a none b",
            Reply::List(vec![text("5"), Reply::Null, text("6")]),
        ),
        ("del a a none b", Reply::Number(2)),
        ("type a", Reply::Status("none")),
        ("type c", Reply::Status("string")),
    ]);
}

#[test]
fn expire_applies_its_conditions() {
    let mut fixture = CommandFixture::new(&[("a", "1")]);
    fixture.expect(&[
        ("ttl a", Reply::Number(-1)),
        ("ttl none", Reply::Number(-2)),
        ("expire none 5", Reply::Number(0)),
        ("expire a 5 gt", Reply::Number(0)),
        ("expire a 5 lt", Reply::Number(1)),
        ("expire a 9 nx", Reply::Number(0)),
        ("expire a 9 xx gt", Reply::Number(1)),
        ("pexpiretime a", Reply::Number(1_700_000_009_000)),
        ("persist a", Reply::Number(1)),
        ("persist a", Reply::Number(0)),
        ("getex a px 1500", text("1")),
        ("ttl a", Reply::Number(2)),
        ("expire a -1", Reply::Number(1)),
        ("exists a", Reply::Number(0)),
    ]);
    let rejected = [
        (
            "expire a 1 nx xx",
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        ),
        (
            "expire a 1 gt lt",
            "ERR GT and LT options at the same time are not compatible",
        ),
        ("expire a 1 soon", "ERR Unsupported option soon"),
        (
            "expire a 9223372036854775807",
            "ERR invalid expire time in 'expire' command",
        ),
    ];
    for (line, message) in rejected {
        assert_eq!(fixture.run(line), Reply::error(message));
    }
}

#[test]
fn rename_keeps_the_ttl_and_overwrites_the_target() {
    CommandFixture::new(&[("a", "1"), ("b", "2")]).expect(&[
        ("expire a 100", Reply::Number(1)),
        ("renamenx a b", Reply::Number(0)),
        ("rename a b", Reply::OK),
        ("ttl b", Reply::Number(100)),
        ("rename a b", Reply::error("ERR no such key")),
        ("rename b b", Reply::OK),
        ("get b", text("1")),
        ("delex b ifeq 2", Reply::Number(0)),
        ("delex b ifne 2", Reply::Number(1)),
        ("delex b", Reply::Number(0)),
    ]);
}

#[test]
fn reading_a_conflicted_key_fails_until_it_is_overwritten() {
    let mut fixture = CommandFixture::new(&[]);
    fixture
        .stored
        .insert(Bytes::from_static(b"a"), StoredValue::Conflict(2));
    fixture.overlay = TxnOverlay::new(NOW_MS, fixture.stored.clone());
    for line in ["get a", "incr a", "ttl a", "set a 1 get", "append a x"] {
        let Reply::Error(message) = fixture.run(line) else {
            panic!("{line}")
        };
        assert!(message.starts_with("CONFLICT "), "{line}: {message}");
    }
    fixture.expect(&[
        ("exists a", Reply::Number(1)),
        ("set a 1", Reply::OK),
        ("get a", text("1")),
    ]);
}

#[test]
fn only_keys_that_affect_the_outcome_become_dependencies() {
    let mut fixture = CommandFixture::new(&[("a", "1")]);
    fixture.run("mset x 1 y 2");
    fixture.run("get x");
    assert!(fixture.overlay.dependencies().is_empty());
    fixture.run("append a 2");
    fixture.run("exists none");
    let dependencies: Vec<&[u8]> = fixture
        .overlay
        .dependencies()
        .iter()
        .map(|key| &key[..])
        .collect();
    assert_eq!(dependencies, [&b"a"[..], b"none"]);
}

#[test]
fn blind_increment_creates_no_dependency() {
    let mut fixture = CommandFixture::new(&[]);
    fixture.overlay.allows_blind_adds = true;
    fixture.expect(&[
        ("incr hits", Reply::Number(1)),
        ("incrby hits 2", Reply::Number(3)),
        ("expire hits 60", Reply::Number(1)),
    ]);
    assert!(fixture.overlay.dependencies().is_empty());
    assert_eq!(
        fixture.overlay.take_last_blind_key(),
        Some(Bytes::from_static(b"hits"))
    );
    for line in ["get hits", "expire hits 5 gt", "del hits", "incr hits"] {
        let mut fixture = CommandFixture::new(&[]);
        fixture.overlay.allows_blind_adds = line != "incr hits";
        fixture.run("incr hits");
        fixture.run(line);
        assert_eq!(fixture.overlay.dependencies().len(), 1, "{line}");
    }
}

#[test]
fn hash_fields_can_be_changed_and_deleting_the_last_deletes_the_key() {
    let number = Reply::Number;
    let all = Reply::Fields(vec![("a".into(), "3".into()), ("n".into(), "-2".into())]);
    CommandFixture::new(&[]).expect(&[
        ("HSET h a 1 b 2 a 3", number(2)),
        ("HSETNX h b 9", number(0)),
        ("HINCRBY h n -2", number(-2)),
        ("HDEL h b b none", number(1)),
        ("HGETALL h", all),
        ("HMGET h a b", Reply::List(vec![text("3"), Reply::Null])),
        (
            "HSCAN h 0 MATCH n* NOVALUES",
            Reply::List(vec![text("0"), Reply::List(vec![text("n")])]),
        ),
        ("EXPIRE h 9", number(1)),
        ("RENAME h moved", Reply::OK),
        ("TTL moved", number(9)),
        ("TYPE moved", Reply::Status("hash")),
        ("HDEL moved a n", number(2)),
        ("EXISTS moved h", number(0)),
        ("HSET moved a 1", number(1)),
        ("TTL moved", number(-1)),
    ]);
}

#[test]
fn hash_and_string_commands_reject_the_other_type() {
    let wrong_type = crate::protocol::errors::wrong_type;
    CommandFixture::new(&[("text", "1")]).expect(&[
        ("HSET h a x", Reply::Number(1)),
        ("HSET h a 1 b", crate::protocol::errors::arity("hset")),
        (
            "HINCRBY h a 1",
            Reply::error("ERR hash value is not an integer"),
        ),
        ("HGET text a", wrong_type()),
        ("HSET text a 1", wrong_type()),
        ("GET h", wrong_type()),
        ("INCR h", wrong_type()),
        ("APPEND h x", wrong_type()),
        ("MGET h text", Reply::List(vec![Reply::Null, text("1")])),
        ("SET h 1 NX", Reply::Null),
        ("SET h 1 XX", Reply::OK),
        ("TYPE h", Reply::Status("string")),
    ]);
}

#[test]
fn only_changed_fields_are_written_and_increments_are_committed_as_adds() {
    use crate::overlay::{FieldChange, change_fields_op};
    use meridian_proto::kv::v1 as kv;
    let fields = [("kept", "1"), ("n", "5")].map(|(name, value)| (name.into(), value.into()));
    let hash = RedisValue {
        fields: Some(std::sync::Arc::new(fields.into())),
        ..RedisValue::string(Bytes::new(), None)
    };
    let mut fixture = CommandFixture::new(&[]);
    fixture.overlay = TxnOverlay::new(NOW_MS, [("h".into(), StoredValue::Present(hash))].into());
    for line in [
        "HINCRBY h n 1",
        "HSET h a 1",
        "HINCRBY h n 2",
        "PEXPIRE h 700",
    ] {
        fixture.run(line);
    }
    let changes = [
        ("a".into(), FieldChange::Put("1".into())),
        ("n".into(), FieldChange::Add(3)),
    ];
    let change = kv::ChangeFields {
        expires_at_ms: NOW_MS + 700,
        renews: true,
        ..change_fields_op("h".into(), changes)
    };
    let action = Some(kv::action::Action::ChangeFields(change));
    assert_eq!(fixture.overlay.actions(None), [kv::Action { action }]);
}

/// Runs the commands in `lines` as one transaction on an empty database, and returns a description
/// of each write that its commit would send.
fn commit_actions(lines: &[&str]) -> Vec<String> {
    use meridian_proto::kv::v1::action::Action;
    let mut fixture = CommandFixture::new(&[]);
    for line in lines {
        assert!(!matches!(fixture.run(line), Reply::Error(_)), "{line}");
    }
    let actions = fixture.overlay.actions(None).into_iter();
    let describe = |action| match action {
        Action::Put(put) => format!("put {}", put.value.escape_ascii()),
        Action::Add(add) => format!("add {}", add.by),
        Action::ChangeFields(change) => {
            let changes: Vec<_> = change
                .fields
                .into_iter()
                .filter_map(|field| field.change)
                .collect();
            format!("{changes:?}")
        }
        Action::BoundedWrite(write) => format!("add from {:?}", write.bounds[0].min),
        Action::Get(_) | Action::Delete(_) | Action::Expire(_) | Action::ChangeMembers(_) => {
            "other".to_owned()
        }
    };
    actions
        .filter_map(|action| action.action.map(describe))
        .collect()
}

#[test]
fn increment_after_a_put_is_committed_as_an_add() {
    for (lines, expected) in [
        (
            &["set c 0 nx ex 600", "incrby c 10"][..],
            &["put 0", "add 10"][..],
        ),
        (
            &["set c 100", "decr c", "expire c 9", "decr c"],
            &["put 100", "add -2"],
        ),
        (&["incr c", "del c", "incrby c 3"], &["put 0", "add 3"]),
        (
            &["hsetnx h n 5", "hincrby h n 2"],
            &[r#"[Put(b"5")]"#, "[Add(2)]"],
        ),
        (
            &["set h x", "del h", "hincrby h n 2"],
            &[r#"[Put(b"0")]"#, "[Add(2)]"],
        ),
        (&["hincrby h n 2", "hincrby h n 2"], &["[Add(4)]"]),
    ] {
        assert_eq!(commit_actions(lines), expected, "{lines:?}");
    }
}

#[test]
fn commit_carries_the_bounds_that_its_sum_is_within() {
    for (lines, expected) in [
        (&["increx c lbound 0"][..], &["add from Some(0)"][..]),
        (&["increx c lbound 1", "incr c"], &["add from Some(1)"]),
        (&["increx c lbound 1", "decrby c 5"], &["add -4"]),
        (&["increx c lbound 0", "set c 7"], &["put 7"]),
        (&["increx c byint -1 lbound 0"], &[]),
        (&["increx c"], &["add 1"]),
    ] {
        assert_eq!(commit_actions(lines), expected, "{lines:?}");
    }
}

#[test]
fn overwritten_or_too_large_increment_is_committed_as_a_put() {
    let add_max = "incrby c 9223372036854775807";
    for (lines, expected) in [
        (&["set c 0", "incr c", "set c 7"][..], "put 7"),
        (&["set c 0", "incr c", "append c 1"], "put 11"),
        (
            &["set c -9223372036854775807", add_max, add_max],
            "put 9223372036854775807",
        ),
        (
            &["hset h n 0", "hincrby h n 1", "hset h n 7"],
            r#"[Put(b"7")]"#,
        ),
    ] {
        assert_eq!(commit_actions(lines), [expected], "{lines:?}");
    }
}

#[test]
fn only_commands_that_use_a_value_request_it() {
    let requests_value = |line: &str| {
        let stored = StoredValue::Present(RedisValue::string("text".into(), None))
            .omit_content(|_| Some(1 << 20));
        let mut fixture = CommandFixture::new(&[]);
        fixture.overlay = TxnOverlay::new(NOW_MS, BTreeMap::from([("k".into(), stored)]));
        fixture.run(line);
        !fixture.overlay.missing_values().is_empty()
    };
    for line in [
        "exists k",
        "del k",
        "type k",
        "ttl k",
        "expire k 5",
        "strlen k",
        "set k v nx",
    ] {
        assert!(!requests_value(line), "{line}");
    }
    for line in [
        "get k",
        "mget k",
        "append k x",
        "incr k",
        "rename k l",
        "getdel k",
        "set k v get",
    ] {
        assert!(requests_value(line), "{line}");
    }
}

/// Returns a fixture in which `keys` were read and are absent.
fn without(keys: &[&'static str]) -> CommandFixture {
    let stored: BTreeMap<Bytes, StoredValue> = keys
        .iter()
        .map(|key| (Bytes::from(*key), StoredValue::Absent))
        .collect();
    CommandFixture {
        overlay: TxnOverlay::new(NOW_MS, stored.clone()),
        stored,
    }
}

#[test]
fn elements_are_found_and_inserted_from_either_end() {
    let numbers =
        |numbers: &[i64]| Reply::List(numbers.iter().copied().map(Reply::Number).collect());
    without(&["l"]).expect(&[
        ("linsert l before a x", Reply::Number(0)),
        ("rpush l a b c a d", Reply::Number(5)),
        ("lpos l a rank -1", Reply::Number(3)),
        ("lpos l a count 0", numbers(&[0, 3])),
        ("lpos l a count 0 maxlen 3", numbers(&[0])),
        ("linsert l after b x", Reply::Number(6)),
        ("linsert l before d y", Reply::Number(7)),
        ("linsert l before z y", Reply::Number(-1)),
        (
            "lrange l 0 -1",
            Reply::List(["a", "b", "x", "c", "a", "y", "d"].map(text).into()),
        ),
    ]);
}

#[test]
fn sorted_sets_are_combined_with_weights_and_ranked_with_scores() {
    let ranked =
        |rank, score: &str| Reply::List(vec![Reply::Number(rank), Reply::Double(score.into())]);
    without(&["z", "s", "out"]).expect(&[
        ("zadd z 1 a 2 b", Reply::Number(2)),
        ("sadd s b c", Reply::Number(2)),
        ("zunionstore out 2 z s weights 2 3", Reply::Number(3)),
        ("zrank out b withscore", ranked(2, "7")),
        ("zinterstore out 2 z s aggregate min", Reply::Number(1)),
        ("zrevrank out b withscore", ranked(0, "1")),
        ("zrank out a withscore", Reply::NullArray),
    ]);
}

#[test]
fn malformed_searches_pops_and_aggregations_change_nothing() {
    let mut fixture = without(&["a"]);
    for line in [
        "lpos a x rank 0",
        "lpos a x count -1",
        "lpos a x maxlen",
        "linsert a beside x y",
        "lmpop 0 a left",
        "lmpop 2 a left",
        "zmpop 1 a min count 0",
        "zunionstore a 2 a",
        "zunionstore a 1 a weights x",
        "zinterstore a 1 a aggregate mean",
        "zrank a x withscores",
    ] {
        assert!(matches!(fixture.run(line), Reply::Error(_)), "{line}");
    }
    assert!(!fixture.overlay.has_changes());
}
