use clap::CommandFactory as _;
use clap::error::ErrorKind;

use super::*;

fn parse(line: &str) -> Result<Cli, clap::Error> {
    let words = shlex::split(line).unwrap();
    Cli::try_parse_from(std::iter::once("kv".to_owned()).chain(words))
}

#[test]
fn clap_definition_is_consistent() {
    Cli::command().debug_assert();
}

/// Command lines that must remain valid. For compatibility, a form that was once accepted is always
/// accepted.
const ACCEPTED: &[&str] = &[
    "put k v",
    "put k -",
    "put k --file f --overwrite --write-level zones:2 --ttl 10m",
    "put k -5 --op-id 1700000000000-000102030405060708090a0b0c0d0e0f",
    "put k v --context AAEC --json --zone us-east -k other --timeout 5s",
    "--endpoints 127.0.0.1:1,127.0.0.1:2 get k --level bounded:500ms",
    "get k --raw",
    "del k",
    "ttl k",
    "expire k 60",
    "expire k never",
    "count --prefix p",
    "keyspace show",
    "mirror status -k n",
    "delete k --if-context AAEC",
    "put k v --if-value old",
    "delete k --if-value ''",
    "txn",
    "txn -",
    "txn f --read-only --max-operations 4096 --max-duration 5s",
    "txn f --op-id 1700000000000-000102030405060708090a0b0c0d0e0f",
    "txn --interactive",
    "scan --prefix p --from a --to b --limit 10 --keys-only",
    "delete --prefix p --yes",
    "delete --all --yes --write-level all",
    "scan --after k --null --keys-only",
    "import f.csv --key id --value 2 --header yes --delimiter ';' --encoding windows-1252",
    "import f --if-absent --escapes no",
    "export f --resume",
    "import f --format tsv",
    "export - --format jsonl",
    "conflicts --count",
    "resolve k --with 'jq -r .key'",
    "backup create d",
    "backup create s3://b/p -k a -k b --full --check",
    "backup list d",
    "backup show d --at 20261222T013000Z",
    "backup verify d",
    "backup prune d --keep 14",
    "backup rehearse d -k a",
    "restore d --as n -k a --at 20261222T013000Z --keep-expired",
    "restore d --all --zones a,b --mode async",
    "resolve --all --with cat",
    "resolve k --choose us-east.3:42",
    "keyspace create n --mode async --shards 4",
    "keyspace alter n --mode sync --ack all",
    "keyspace alter n --cancel",
    "failover n --to us-east",
    "keyspace list",
    "keyspace delete n --yes",
    "node remove n --yes",
    "zone remove a --yes",
    "promote n --zone a --force --yes",
    "divergence n --give-up --yes",
    "upgrade finish --yes",
    "status",
    "console",
    "explain k",
    "lag",
    "digest -k default",
    "fault block a b --one-way",
    "fault block a b --for 30s",
    "fault heal",
    "fault heal a b",
    "fault delay a b 50ms",
    "fault loss a b 0.1",
    "fault bandwidth a b 20mbit --for 5s",
    "zone list",
    "zone region europe a,b",
    "zone bandwidth a b none",
    "keyspace alter k --read-leases all",
    "fault list",
    "demo --nodes 3",
    "demo --detach",
    "demo --stop",
    "demo --script f",
    "shell",
    "shell --stop-on-error",
    "health",
    "completions bash",
    "manual folder",
    "profile use p",
    "--cert certs/alice.crt --ca ca.crt status",
    "certs init demo",
    "certs node n1 --host a,127.0.0.1 --valid 90d --dir d",
    "certs user alice --admin",
    "certs show",
    "--session token get k --level session",
    "lock n -- sleep 1",
    "lock n -E 75 -- sleep 1",
    "lock n --ttl 2s --wait 0s -- sh -c 'exit 3'",
    "lease acquire n --ttl 1s --wait 5s",
    "lease renew n:5",
    "lease end a:b:5",
    "lease show n",
    "put k v --ttl 10m --lease n:5",
];

#[test]
fn stable_command_lines_are_accepted() {
    for line in ACCEPTED {
        assert!(parse(line).is_ok(), "{line}: {}", parse(line).unwrap_err());
    }
}

const REJECTED: &[&str] = &[
    "",
    "frobnicate",
    "put k",
    "put k v --file f",
    "put k v --overwrite --if-absent",
    "put k v --if-value x --if-absent",
    "txn f --max-operations 4097",
    "txn f --max-operations 0",
    "txn f --max-duration 0s",
    "txn f g",
    "txn --interactive --op-id 1700000000000-000102030405060708090a0b0c0d0e0f",
    "put k v --context 'not base64!'",
    "put k v --write-level some",
    "put k v --op-id 12",
    "put k v --ttl 0s",
    "get k --level newest",
    "get k --raw --json",
    "expire k",
    "expire k 0",
    "expire k soon",
    "get",
    "scan --limit -1",
    "scan --after a --from b",
    "delete",
    "delete k --yes",
    "delete k --prefix p",
    "delete --prefix p --overwrite",
    "delete --all --prefix p",
    "delete --all k",
    "delete --all --if-value x",
    "import f --delimiter ab",
    "import f --encoding klingon",
    "resolve k",
    "backup create",
    "backup prune d",
    "backup prune d --keep 0",
    "backup show d --at yesterday",
    "restore d",
    "restore d --as n --all",
    "restore d --all -k a",
    "resolve --with cat",
    "resolve k --all --with cat",
    "resolve k --with cat --choose us-east.3:42",
    "resolve --all --choose us-east.3:42",
    "fault heal a",
    "fault delay a b fast",
    "fault loss a b 2",
    "fault bandwidth a b 20",
    "keyspace alter k --read-leases some",
    "fault loss a b 0.5 --for 0s",
    "demo --detach --stop",
    "demo --nodes 0",
    "import f --in-flight 0",
    "--timeout 0s status",
    "lock n",
    "lock n sleep 1",
    "lock n --ttl 0s -- true",
    "lease renew n",
    "lease end n:x",
    "put k v --lease n",
    "certs init",
    "certs node",
    "certs user alice --valid soon",
    "delete --prefix cA== --key-base64 --yes",
    "watch --prefix cA== --key-base64",
    "map put k f v --if-absent --overwrite",
];

#[test]
fn conflicting_and_malformed_arguments_are_rejected() {
    for line in REJECTED {
        let error = parse(line).unwrap_err();
        assert!(error.use_stderr(), "{line}");
        let is_help = matches!(
            error.kind(),
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion
        );
        assert!(!is_help, "{line}");
    }
}

#[test]
fn empty_arguments_are_rejected_with_a_hint_about_unset_variables() {
    for line in [
        "-k '' get k",
        "--zone '' status",
        "--endpoints '' status",
        "--endpoints a:1,'' status",
        "--profile '' status",
        "--session '' put k v",
        "delete --prefix '' --yes",
        "delete --prefix= --yes",
        "resolve --all --with ''",
        "resolve k --choose ''",
        "keyspace create ''",
        "backup create ''",
        "backup create d -k ''",
        "restore d --as ''",
        "keyspace delete ''",
        "keyspace alter k --home ''",
        "keyspace alter k --zones ''",
        "failover k --to ''",
        "promote k --zone '' --force",
        "mirror now ''",
        "divergence '' --give-up",
        "node remove ''",
        "node address n --addr '' --peer-addr b:1",
        "zone remove ''",
        "fault heal '' ''",
        "profile use ''",
    ] {
        let message = parse(line).unwrap_err().to_string();
        assert!(
            message.contains("check for an unset shell variable"),
            "{line}: {message}"
        );
    }
}

#[test]
fn empty_read_bounds_values_and_contexts_are_accepted() {
    for line in [
        "scan --prefix '' --from '' --to ''",
        "scan --after ''",
        "watch --prefix '' --from ''",
        "conflicts --prefix ''",
        "export f --prefix ''",
        "put k ''",
        "put k v --context ''",
    ] {
        assert!(parse(line).is_ok(), "{line}: {}", parse(line).unwrap_err());
    }
}

#[test]
fn commands_that_read_standard_input_are_identified() {
    let reads = |line: &str| {
        let command = parse(line).unwrap().command;
        matches!(command, Command::OnCluster(command) if command.reads_stdin())
    };
    assert!(
        ["put k -", "import -", "txn", "txn -"]
            .into_iter()
            .all(reads)
    );
    assert!(
        !["put k v", "import f", "txn f", "get -"]
            .into_iter()
            .any(reads)
    );
}

#[test]
fn endpoints_are_split_at_commas() {
    let cli = parse("--endpoints a:1,b:2 status").unwrap();
    assert_eq!(cli.global.endpoints, ["a:1", "b:2"]);
}
