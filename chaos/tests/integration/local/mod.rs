//! Runs short versions of the `kv-chaos` experiments that measure behavior such as replication lag,
//! against real `kv-node` processes.
//!
//! The tests check that each experiment runs, makes the expected observations, and finds no
//! violated guarantee. They do not check performance targets, because an unoptimized build on a
//! busy machine gives no meaningful figures.

mod full_disks;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use parking_lot::Mutex;
use serde_json::Value;

/// Allows only one cluster to run at a time. Concurrent clusters would slow each other down until
/// deadlines expire.
static CLUSTER_LOCK: Mutex<()> = Mutex::new(());

/// Returns the path of the `kv-node` binary: `KV_NODE_BIN`, or else the one in the directory of
/// `kv-chaos`. Builds the binary if it is missing because only this crate was built.
fn node_binary() -> PathBuf {
    if let Some(program) = std::env::var_os("KV_NODE_BIN") {
        return program.into();
    }
    let binary = Path::new(env!("CARGO_BIN_EXE_kv-chaos")).with_file_name("kv-node");
    if !binary.exists() {
        let target = binary.parent().unwrap().parent().unwrap();
        let mut build = Command::new(env!("CARGO"));
        build.args(["build", "--package", "meridian-node", "--bin", "kv-node"]);
        let built = build.arg("--target-dir").arg(target).status().unwrap();
        assert!(built.success() && binary.exists(), "kv-node is not built");
    }
    binary
}

fn run_kv_chaos(arguments: &str) -> Output {
    let _guard = CLUSTER_LOCK.lock();
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv-chaos"));
    command
        .args(arguments.split_whitespace())
        .arg("--node-bin")
        .arg(node_binary());
    command.output().unwrap()
}

/// Runs an experiment, asserts that it completed without violating a guarantee, and returns its
/// JSON report.
fn run_experiment(arguments: &str) -> Value {
    let output = run_kv_chaos(&format!("{arguments} --json"));
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    let report = serde_json::from_slice(&output.stdout);
    assert!(report.is_ok(), "{report:?}: {stderr}");
    let report: Value = report.unwrap();
    assert_eq!(
        report["wrong"]["broken"],
        Value::from(Vec::<Value>::new()),
        "{stderr}"
    );
    report
}

fn rows<'a>(report: &'a Value, name: &str) -> &'a Vec<Value> {
    report[name].as_array().unwrap()
}

#[test]
fn writes_become_visible_in_every_other_zone() {
    let report =
        run_experiment("lag --runs 1 --seconds 3 --rate 600 --samples 5 --delays-ms 5,10,15");
    assert_eq!(rows(&report, "pairs").len(), 6);
    for pair in rows(&report, "pairs") {
        assert!(pair["samples"].as_u64() > Some(5), "{pair}");
        assert_eq!(pair["lost"].as_u64(), Some(0), "{pair}");
    }
}

#[test]
fn majority_serves_and_minority_rejects_when_the_leader_zone_is_partitioned() {
    let report = run_experiment("leader --cuts 1 --shards 2 --delays-ms 5,10,15");
    assert_eq!(report["shards"].as_u64(), Some(2), "{report}");
    assert!(report["eventual_gets"].as_u64() > Some(0), "{report}");
    assert!(
        !report["refused"].as_object().unwrap().is_empty(),
        "{report}"
    );
}

#[test]
fn mirror_killed_while_receiving_serves_only_complete_cuts() {
    let output = run_kv_chaos(
        "mirrors --kills 3 --shards 2 --chains 2 --keys 8 --batches 1 --value-bytes 500 --delays-ms 5,10,15 --json",
    );
    assert!(output.status.success(), "{output:?}");

    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let run = &report["runs"][0];
    assert_eq!(rows(run, "faults").len(), 3, "{run}");
    assert_eq!(
        [
            &run["verdicts"][0]["promise"],
            &run["verdicts"][0]["verdict"]
        ],
        ["mirrors", "held"]
    );
}

#[test]
fn experiment_that_cannot_run_prints_the_error_and_a_reproduce_command() {
    let output = run_kv_chaos("lag --delays-ms 1,2");
    assert_eq!(output.status.code(), Some(2));
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(
        stderr.contains("--delays-ms needs three values such as 30,50,70, but got 2"),
        "{stderr}"
    );
    let last = stderr.lines().last().unwrap();
    assert!(last.starts_with("FAIL experiment=lag error="), "{last}");
    assert!(
        last.contains("reproduce: kv-chaos lag --seed 1 --delays-ms 1,2"),
        "{last}"
    );
}

#[test]
fn experiment_with_repeated_power_losses_keeps_every_write() {
    if let Some(reason) = meridian_chaos::processes::lossy_fs::unavailable_reason() {
        println!("SKIPPED: no file system of our own can be mounted here: {reason}");
        return;
    }
    let file = tempfile::NamedTempFile::with_suffix(".toml").unwrap();
    let text = r#"about = "Power losses"
        zones = ["a"]
        power-loss = true
        length = "12s"
        keyspace = [{ mode = "async", hold = ["durable"] }]
        fault = [{ at = "2s", kill = "all", for = "500ms", every = "4s", times = 2 }]"#;
    std::fs::write(&file, text).unwrap();

    let output = run_kv_chaos(&format!("run {} --on local", file.path().display()));
    assert!(output.status.success(), "{output:?}");
}
