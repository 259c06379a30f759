//! Tests that parse valid and invalid experiment files.

use super::*;
use crate::lab::experiment::{Deed, Whom};
use crate::lab::promise::Promise;

const MINE: &str = r#"about = "Frankfurt and Paris cut from each other"
zones = ["frankfurt", "paris", "oslo"]
[load]
of = "bank"
[[keyspace]]
mode = "sync"
[[fault]]
at = "5s"
cut = ["frankfurt", "paris"]
for = "15s"
"#;

#[test]
fn ten_lines_are_an_experiment() {
    let experiment = read("mine", MINE).unwrap();
    assert_eq!(experiment.length_ms, 30_000);
    assert!(experiment.load.is_bank);
    assert_eq!(experiment.load.transactors, 4);
    let [fault] = experiment.faults.as_slice() else {
        panic!("another number of faults");
    };
    assert_eq!(fault.deed, Deed::Cut(vec![(0, 1), (1, 0)], None));
    assert_eq!(
        fault.told(&experiment.place),
        "network partition: frankfurt – paris"
    );
}

/// Replaces `line` in `EXAMPLE` with `replacement` and returns the parse error, or an empty string
/// if the file is still valid.
fn said(line: &str, other: &str) -> String {
    assert!(MINE.contains(line), "{line}");
    let text = MINE.replacen(line, other, 1);
    read("mine", &text).map_or_else(|bad| bad.to_string(), |_right| String::new())
}

/// Invalid variants of `EXAMPLE`: the original text, its replacement, and the expected start of the
/// error message.
const MISTAKES: &[(&str, &str, &str)] = &[
    (
        "of = \"bank\"",
        "clients = 64\nrate = 1000",
        "line 5: load: 8640000 operations exceed the limit of 2000000; reduce `clients`, `rate` or `length`",
    ),
    (
        "at = \"5s\"",
        "at = \"5\"",
        "line 8: at: invalid duration \"5\", expected a value such as 500ms, 20s, 2m or 1h",
    ),
    (
        "cut = [\"frankfurt\", \"paris\"]",
        "cut = [\"rome\"]",
        "line 9: cut: unknown zone \"rome\", expected one of frankfurt, paris, oslo",
    ),
    (
        "cut = [\"frankfurt\", \"paris\"]",
        "cut = [\"oslo\", \"oslo\"]",
        "line 9: cut: this fault needs two different zones",
    ),
    (
        "cut = [\"frankfurt\", \"paris\"]",
        "kill = \"oslo2\"",
        "line 9: kill: unknown target \"oslo2\", expected a node such as frankfurt1",
    ),
    ("for = \"15s\"", "", "line 7: fault: `for` is missing"),
    (
        "for = \"15s\"",
        "for = \"5000000000000h\"",
        "line 7: fault: the experiment would exceed the limit of one hour",
    ),
    (
        "for = \"15s\"",
        "for = \"15s\"\nby = \"5s\"",
        "line 11: by: this setting does not apply to this kind of fault",
    ),
    (
        "for = \"15s\"",
        "for = \"15s\"\nkill = \"all\"",
        "line 7: fault: each [[fault]] needs exactly one of these keys",
    ),
    (
        "mode = \"sync\"",
        "mode = \"eventual\"",
        "line 6: mode: unknown value \"eventual\", expected one of async, sync, snapshot",
    ),
    (
        "mode = \"sync\"",
        "mode = \"async\"\nack = \"all\"",
        "line 7: ack: this setting does not apply to mode async",
    ),
    (
        "mode = \"sync\"",
        "mode = \"sync\"\nhold = [\"fast\"]",
        "line 7: hold: unknown guarantee \"fast\" in this setting, expected one of durable",
    ),
    (
        "of = \"bank\"",
        "clients = 0",
        "line 4: clients: 0 is not between 1 and 64",
    ),
    (
        "of = \"bank\"",
        "cleints = 4",
        "line 4: unknown field `cleints`",
    ),
    (
        "zones = [",
        "length = \"2s\"\nzones = [",
        "line 2: length: 2s is out of range",
    ),
    (
        "\"oslo\"]",
        "\"a1\"]",
        "line 2: zones: invalid zone name \"a1\"",
    ),
    (
        ", \"oslo\"]",
        "]",
        "line 6: mode: sync needs at least 3 zones",
    ),
    ("about =", "about", "line 1: "),
];

#[test]
fn a_mistake_is_named_with_its_line_and_what_would_be_right() {
    for (line, other, what) in MISTAKES {
        let said = said(line, other);
        assert!(said.starts_with(what), "{other}: {said}");
    }
}

#[test]
fn what_a_file_leaves_out_is_filled_in() {
    let text = "about = \"x\"\n[[fault]]\nat = \"1s\"\nkill = \"leader\"\nfor = \"1s\"";
    let experiment = read("x", text).unwrap();
    assert_eq!(experiment.place.zones, ["a", "b", "c"]);
    assert_eq!(experiment.faults[0].deed, Deed::Kill(Whom::Leader));
    let [keyspace] = experiment.keyspaces.as_slice() else {
        panic!("another number of keyspaces");
    };
    assert!(keyspace.promises.contains(&Promise::Linearizable));
    assert!(!keyspace.promises.contains(&Promise::Receipts));
}

#[test]
fn reads_that_may_be_old_promise_nothing_new_unless_somebody_wants_it() {
    let promises = |hold: &str| {
        let text = format!(
            "about = \"x\"\n[load]\nreads = \"eventual\"\n[[keyspace]]\nmode = \"async\"\n{hold}"
        );
        read("x", &text).unwrap().keyspaces[0].promises.clone()
    };
    assert!(!promises("").contains(&Promise::Linearizable));
    assert_eq!(
        promises("hold = [\"linearizable\"]"),
        [Promise::Linearizable]
    );
}
