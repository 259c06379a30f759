//! Tests of commands that stream their output, and of how they terminate.

use std::process::{Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use super::{Bench, Said};

/// The revisions before the first change, after the first change, and after the second change.
const REVISIONS: [&str; 3] = ["AA", "AQ", "Ag"];

async fn with_changes() -> Bench {
    let bench = Bench::with(&[]).await;
    let mut kept = bench.node.kept.lock().unwrap();
    kept.changes = vec![("a", "1"), ("b", "2")];
    drop(kept);
    bench
}

/// Returns a copy of `command` that runs with the default signal handlers, because the test runner
/// may have set some signals to be ignored.
fn heeding(command: &Command) -> Command {
    let command = command.as_std();
    let mut heeding = Command::new("env");
    heeding
        .arg("--default-signal")
        .arg(command.get_program())
        .args(command.get_args())
        .current_dir(command.get_current_dir().unwrap())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => heeding.env(name, value),
            None => heeding.env_remove(name),
        };
    }
    heeding
}

/// Reads the first line of the child's standard output, and leaves the pipe open.
async fn first_line(child: &mut Child) -> String {
    let mut output = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    output.read_line(&mut line).await.unwrap();
    child.stdout = Some(output.into_inner());
    line
}

async fn ended(child: Child) -> Said {
    let output: Output = child.wait_with_output().await.unwrap();
    output.into()
}

#[tokio::test]
async fn whatever_signal_ends_a_watch_it_says_where_to_go_on() {
    let bench = with_changes().await;
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        let watch = bench.command(&["watch", "--prefix", "", "--from", REVISIONS[0]]);
        let mut child = heeding(&watch).spawn().unwrap();
        assert!(first_line(&mut child).await.starts_with("a  \"1\""));
        let pid = i32::try_from(child.id().unwrap()).unwrap();
        kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
        let said = ended(child).await;
        assert_eq!(said.code, Some(0), "{signal:?}");
        let next = format!("to resume this watch, add --from {}\n", REVISIONS[2]);
        assert_eq!(said.messages, next, "{signal:?}");
    }
}

#[tokio::test]
async fn a_watch_goes_on_after_what_it_has_shown_and_not_after_what_had_come() {
    let bench = with_changes().await;
    let watch = ["watch", "--prefix", "", "--limit", "1", "--from"];
    let first = bench.kv(&[&watch[..], &REVISIONS[..1]].concat()).await;
    assert!(first.output.starts_with("a  \"1\""), "{}", first.output);
    assert!(first.messages.ends_with(&format!("{}\n", REVISIONS[1])));
    let second = bench.kv(&[&watch[..], &REVISIONS[1..2]].concat()).await;
    assert!(second.output.starts_with("b  \"2\""), "{}", second.output);
}

#[tokio::test]
async fn a_watch_ends_with_its_reader_while_nothing_comes() {
    let bench = with_changes().await;
    let mut child = bench
        .command(&["watch", "--prefix", "", "--json"])
        .spawn()
        .unwrap();
    assert!(first_line(&mut child).await.contains("watching"));
    drop(child.stdout.take());
    let said = ended(child).await;
    assert_eq!(said.code, Some(0));
    assert!(said.messages.contains(REVISIONS[2]), "{}", said.messages);
}

#[tokio::test]
async fn a_scan_ends_with_its_reader_while_nobody_answers() {
    let bench = Bench::with(&[]).await;
    bench.node.kept.lock().unwrap().silent = true;
    let mut child = bench.command(&["scan"]).spawn().unwrap();
    drop(child.stdout.take());
    assert_eq!(ended(child).await.code, Some(0));
}
