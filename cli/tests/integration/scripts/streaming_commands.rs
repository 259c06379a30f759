//! Tests of commands that stream their output, and of how they terminate.

use std::process::{Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use super::{CommandOutput, Fixture};

/// The mock node's watch revisions before its first change, after its first change, and after its
/// second change.
const REVISIONS: [&str; 3] = ["AA", "AQ", "Ag"];

async fn with_changes() -> Fixture {
    let fixture = Fixture::with_keys(&[]).await;
    let mut state = fixture.node.state.lock().unwrap();
    state.changes = vec![("a", "1"), ("b", "2")];
    drop(state);
    fixture
}

/// Returns a copy of `command` that runs with the default signal handlers, because the test runner
/// may have set some signals to be ignored.
fn with_default_signals(command: &Command) -> Command {
    let command = command.as_std();
    let mut wrapped = Command::new("env");
    wrapped
        .arg("--default-signal")
        .arg(command.get_program())
        .args(command.get_args())
        .current_dir(command.get_current_dir().unwrap())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapped.env(name, value),
            None => wrapped.env_remove(name),
        };
    }
    wrapped
}

/// Reads the first line of the child's standard output, and leaves the pipe open.
async fn first_line(child: &mut Child) -> String {
    let mut output = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    output.read_line(&mut line).await.unwrap();
    child.stdout = Some(output.into_inner());
    line
}

async fn wait_for_exit(child: Child) -> CommandOutput {
    let output: Output = child.wait_with_output().await.unwrap();
    output.into()
}

#[tokio::test]
async fn watch_prints_its_resume_revision_on_any_termination_signal() {
    let fixture = with_changes().await;
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        let watch = fixture.command(&["watch", "--prefix", "", "--from", REVISIONS[0]]);
        let mut child = with_default_signals(&watch).spawn().unwrap();
        assert!(first_line(&mut child).await.starts_with("a  \"1\""));
        let pid = i32::try_from(child.id().unwrap()).unwrap();
        kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
        let output = wait_for_exit(child).await;
        assert_eq!(output.code, Some(0), "{signal:?}");
        let resume_hint = format!("to resume this watch, add --from {}\n", REVISIONS[2]);
        assert_eq!(output.stderr, resume_hint, "{signal:?}");
    }
}

#[tokio::test]
async fn watch_resumes_after_the_last_printed_event_not_the_last_received() {
    let fixture = with_changes().await;
    let watch = ["watch", "--prefix", "", "--limit", "1", "--from"];
    let first = fixture.kv(&[&watch[..], &REVISIONS[..1]].concat()).await;
    assert!(first.stdout.starts_with("a  \"1\""), "{}", first.stdout);
    assert!(first.stderr.ends_with(&format!("{}\n", REVISIONS[1])));
    let second = fixture.kv(&[&watch[..], &REVISIONS[1..2]].concat()).await;
    assert!(second.stdout.starts_with("b  \"2\""), "{}", second.stdout);
}

#[tokio::test]
async fn idle_watch_exits_when_its_stdout_is_closed() {
    let fixture = with_changes().await;
    let mut child = fixture
        .command(&["watch", "--prefix", "", "--json"])
        .spawn()
        .unwrap();
    assert!(first_line(&mut child).await.contains("watching"));
    drop(child.stdout.take());
    let output = wait_for_exit(child).await;
    assert_eq!(output.code, Some(0));
    assert!(output.stderr.contains(REVISIONS[2]), "{}", output.stderr);
}

#[tokio::test]
async fn scan_of_an_unresponsive_node_exits_when_its_stdout_is_closed() {
    let fixture = Fixture::with_keys(&[]).await;
    fixture.node.state.lock().unwrap().unresponsive = true;
    let mut child = fixture.command(&["scan"]).spawn().unwrap();
    drop(child.stdout.take());
    assert_eq!(wait_for_exit(child).await.code, Some(0));
}
