//! Tests that parse valid and invalid experiment files.

use super::*;
use crate::experiments::fault::{FaultTarget, FaultType, Wait};
use crate::experiments::guarantee::Guarantee;

const EXAMPLE: &str = r#"about = "Frankfurt and Paris cut from each other"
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
fn ten_line_file_is_a_valid_experiment() {
    let experiment = parse("mine", EXAMPLE).unwrap();
    assert_eq!(experiment.length_ms, 30_000);
    assert!(experiment.load.is_bank);
    assert_eq!(experiment.load.txn_clients, 4);
    let [fault] = experiment.faults.as_slice() else {
        panic!("another number of faults");
    };
    assert_eq!(fault.kind, FaultType::Partition(vec![(0, 1), (1, 0)], None));
    assert_eq!(
        fault.describe(&experiment.topology),
        "network partition: frankfurt – paris"
    );
}

#[test]
fn repeated_fault_occurs_at_each_interval() {
    let experiment = parse("mine", &format!("{EXAMPLE}every = \"20s\"\ntimes = 3\n")).unwrap();
    let periods = experiment
        .faults
        .iter()
        .map(|fault| (fault.at_ms, fault.for_ms));
    assert_eq!(
        periods.collect::<Vec<_>>(),
        [(5_000, 15_000), (25_000, 15_000), (45_000, 15_000)]
    );
    assert_eq!(experiment.length_ms, 70_000);
}

#[test]
fn faults_with_after_follow_each_other_and_need_local_processes() {
    let text = r#"about = "x"
        fault = [
            { after = "2s", kill = "any-node", for = "1s", times = 2 },
            { after = "1s", cut = ["leader"], for = "3s" },
        ]"#;
    let experiment = parse("mine", text).unwrap();

    let starts: Vec<_> = experiment.faults.iter().map(|fault| fault.at_ms).collect();
    assert_eq!(starts, [2_000, 5_000, 7_000]);
    assert_eq!(experiment.faults[1].after, Some(Wait::Time(2_000)));
    assert_eq!(
        experiment.faults[2].kind,
        FaultType::Isolate(FaultTarget::Leader)
    );
    assert_eq!(experiment.local_setting(), Some("after"));
    assert_eq!(parse("mine", EXAMPLE).unwrap().local_setting(), None);
}

#[test]
fn workload_replaces_the_load_and_its_guarantees() {
    let text = r#"about = "x"
        workload.watch = { writers = 4 }
        fault = [{ after = 500, kill = "leader", for = "1s", times = 2 }]"#;
    let experiment = parse("mine", text).unwrap();

    assert_eq!(
        (experiment.load.clients, experiment.load.txn_clients),
        (0, 0)
    );
    assert_eq!(experiment.faults[1].after, Some(Wait::Writes(500)));
    assert_eq!(
        experiment.keyspaces[0].guarantees,
        [
            Guarantee::Watches,
            Guarantee::Convergence,
            Guarantee::Recovers
        ]
    );
}

#[test]
fn workload_that_does_not_fit_its_file_is_rejected() {
    let sync = "keyspace = [{ mode = 'sync' }]";
    for (text, expected) in [
        ("[workload.queue]".to_owned(), "unknown variant `queue`"),
        (
            "[workload.watch]\nwriter = 1".to_owned(),
            "unknown field `writer`",
        ),
        (
            "[workload.watch]\nwriters = 0".to_owned(),
            "writers: 0 is not between 1 and 1024",
        ),
        ("[workload.watch]\n[load]".to_owned(), "it replaces [load]"),
        (
            "[workload.locks]".to_owned(),
            "whose mode is sync or snapshot",
        ),
        (
            "fault = [{ at = '1s', alter = 'sync' }]\n[workload.bank]".to_owned(),
            "remove the fault `alter`",
        ),
        (
            format!("{sync}\nfault = [{{ at = '1s', alter = 'async' }}]\n[workload.redis-reads]"),
            "with `after`",
        ),
        (
            "fault = [{ after = 'transfer', split = 8 }]".to_owned(),
            "needs [workload.mirrors]",
        ),
        (
            "fault = [{ after = 0, split = 8 }]".to_owned(),
            "after: expected a duration",
        ),
        (
            "fault = [{ after = 9000000, split = 8, times = 2 }]".to_owned(),
            "at most 10000000 writes",
        ),
    ] {
        let error = parse("mine", &format!("about = 'x'\n{text}")).unwrap_err();
        assert!(error.message.contains(expected), "{text}: {error}");
    }
}

/// Replaces `line` in `EXAMPLE` with `replacement` and returns the parse error, or an empty string
/// if the file is still valid.
fn error_after_edit(line: &str, replacement: &str) -> String {
    assert!(EXAMPLE.contains(line), "{line}");
    let text = EXAMPLE.replacen(line, replacement, 1);
    parse("mine", &text).map_or_else(|error| error.to_string(), |_valid| String::new())
}

/// Invalid variants of `EXAMPLE`: the original text, its replacement, and the expected start of the
/// error message.
const INVALID_CASES: &[(&str, &str, &str)] = &[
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
        "[load]",
        "power-loss = \"yes\"\n[load]",
        "line 3: invalid type",
    ),
    (
        "for = \"15s\"",
        "for = \"1s\"\ntimes = 3",
        "line 7: fault: a repeated fault needs both",
    ),
    (
        "for = \"15s\"",
        "for = \"2s\"\nevery = \"2s\"\ntimes = 3",
        "line 11: every: the interval must be longer than the fault",
    ),
    (
        "for = \"15s\"",
        "for = \"1s\"\nevery = \"2s\"\ntimes = 0",
        "line 12: times: 0 is not between 1 and 1000",
    ),
    (
        "for = \"15s\"",
        "for = \"1s\"\nevery = \"1m\"\ntimes = 100",
        "line 7: fault: the experiment would exceed the limit of one hour",
    ),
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
    (
        "at = \"5s\"",
        "",
        "line 7: fault: each [[fault]] needs either `at` or `after`",
    ),
    (
        "at = \"5s\"",
        "after = \"5s\"\nevery = \"1m\"",
        "line 9: every: this setting needs `at`",
    ),
    (
        "for = \"15s\"",
        "for = \"15s\"\n[[fault]]\nafter = \"1s\"\nsplit = 8",
        "line 11: fault: `at` and `after` cannot be mixed",
    ),
    (
        "mode = \"sync\"",
        "mode = \"sync\"\nshards = 0",
        "line 7: shards: 0 is not between 1 and 256",
    ),
];

#[test]
fn error_reports_the_line_and_the_expected_input() {
    for (line, replacement, expected) in INVALID_CASES {
        let message = error_after_edit(line, replacement);
        assert!(message.starts_with(expected), "{replacement}: {message}");
    }
}

#[test]
fn omitted_settings_get_defaults() {
    let text = "about = \"x\"\n[[fault]]\nat = \"1s\"\nkill = \"leader\"\nfor = \"1s\"";
    let experiment = parse("x", text).unwrap();
    assert_eq!(experiment.topology.zones, ["a", "b", "c"]);
    assert_eq!(
        experiment.faults[0].kind,
        FaultType::Kill(FaultTarget::Leader)
    );
    let [keyspace] = experiment.keyspaces.as_slice() else {
        panic!("another number of keyspaces");
    };
    assert!(keyspace.guarantees.contains(&Guarantee::Linearizable));
    assert!(!keyspace.guarantees.contains(&Guarantee::Receipts));
}

#[test]
fn eventual_reads_are_checked_for_linearizability_only_on_request() {
    let guarantees = |hold: &str| {
        let text = format!(
            "about = \"x\"\n[load]\nreads = \"eventual\"\n[[keyspace]]\nmode = \"async\"\n{hold}"
        );
        parse("x", &text).unwrap().keyspaces[0].guarantees.clone()
    };
    assert!(!guarantees("").contains(&Guarantee::Linearizable));
    assert_eq!(
        guarantees("hold = [\"linearizable\"]"),
        [Guarantee::Linearizable]
    );
}
