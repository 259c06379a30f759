//! Tests of the output and the confirmation prompts of `kv` on a terminal.

use std::fs::File;
use std::io::Write as _;

use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};

use super::Fixture;

/// Runs `kv` on a pseudo-terminal with `typed` as keyboard input. Returns the exit code and the
/// terminal's output.
async fn run_interactively(
    fixture: &Fixture,
    arguments: &[&str],
    typed: &str,
) -> (Option<i32>, String) {
    let mut command = fixture.command(arguments);
    // Start a new process group, as an interactive shell does for each command.
    command.process_group(0);
    run_on_pty(command, typed).await
}

async fn run_on_pty(mut command: tokio::process::Command, typed: &str) -> (Option<i32>, String) {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY;
    let master = openpt(flags).unwrap();
    unlockpt(&master).unwrap();
    let terminal = ioctl_tiocgptpeer(&master, flags).unwrap();
    let mut master = File::from(master);
    master.write_all(typed.as_bytes()).unwrap();
    command
        .stdin(terminal.try_clone().unwrap())
        .stdout(terminal.try_clone().unwrap())
        .stderr(terminal);
    let mut child = command.spawn().unwrap();
    // Drop this process's handles to the terminal, so that it closes when the child exits.
    drop(command);
    let status = child.wait().await.unwrap();
    let mut output = Vec::new();
    // Reading a closed terminal ends with an error instead of EOF, so the result is ignored.
    drop(std::io::copy(&mut master, &mut output));
    (status.code(), String::from_utf8(output).unwrap())
}

#[tokio::test]
async fn keyspace_delete_prompt_includes_the_key_count() {
    let fixture = Fixture::with_keys(&[("a", "x"), ("b", "x")]).await;
    let delete = ["keyspace", "delete", "default"];
    let (code, output) = run_interactively(&fixture, &delete, "n\n").await;
    assert_eq!(code, Some(1), "{output}");
    assert!(output.contains("keyspace default (2 keys)"), "{output}");
    assert_eq!(fixture.keys(), ["a", "b"]);
    let (code, output) = run_interactively(&fixture, &delete, "y\n").await;
    assert_eq!(code, Some(0), "{output}");
    assert!(fixture.keys().is_empty());
}

#[tokio::test]
async fn transaction_at_a_terminal_rejects_an_op_id() {
    let fixture = Fixture::with_keys(&[]).await;
    let arguments = [
        "txn",
        "--op-id",
        "1700000000000-000102030405060708090a0b0c0d0e0f",
    ];
    let (code, output) = run_interactively(&fixture, &arguments, "put a 1\ncommit\n").await;
    assert!(
        code == Some(2) && output.contains("through a pipe"),
        "{output}"
    );
}

#[tokio::test]
async fn yes_flag_skips_the_prompt() {
    let fixture = Fixture::with_keys(&[("a", "x")]).await;
    let delete = ["keyspace", "delete", "default", "--yes"];
    let (code, output) = run_interactively(&fixture, &delete, "").await;
    assert_eq!((code, output.contains("[y/N]")), (Some(0), false));
}

#[tokio::test]
async fn command_in_a_shell_script_run_from_a_terminal_does_not_prompt() {
    let fixture = Fixture::with_keys(&[("a", "x")]).await;
    let delete = fixture.command(&["keyspace", "delete", "default"]);
    let (code, screen) = run_on_pty(delete, "").await;
    assert_eq!((code, screen.contains("[y/N]")), (Some(0), false));
}

#[tokio::test]
async fn prefix_delete_prompt_includes_the_key_count() {
    let fixture = Fixture::with_keys(&[("a/1", "x"), ("a/2", "x"), ("b", "x")]).await;
    let delete = ["delete", "--prefix", "a/"];
    let (code, output) = run_interactively(&fixture, &delete, "\n").await;
    assert_eq!(code, Some(1), "{output}");
    assert!(
        output.contains("from keyspace default (to be deleted: 2 keys)"),
        "{output}"
    );
    run_interactively(&fixture, &delete, "yes\n").await;
    assert_eq!(fixture.keys(), ["b"]);
}

#[tokio::test]
async fn kv_script_run_from_a_terminal_deletes_without_a_prompt() {
    let fixture = Fixture::with_keys(&[("a", "x")]).await;
    let script = fixture.dir.path().join("script");
    std::fs::write(script, "keyspace delete default\n").unwrap();
    let (code, output) = run_interactively(&fixture, &["shell", "--script", "script"], "").await;
    assert_eq!(code, Some(0), "{output}");
    assert!(fixture.keys().is_empty());
}

#[tokio::test]
async fn get_on_a_terminal_prints_the_origin_and_ttl() {
    let fixture = Fixture::with_keys(&[]).await;
    fixture.kv(&["put", "k", "v", "--ttl", "1h"]).await;
    let (code, output) = run_interactively(&fixture, &["get", "k"], "").await;
    assert_eq!(code, Some(0));
    assert!(output.starts_with("v\r\n  a, "), "{output}");
    assert!(output.contains("expires in"), "{output}");
}

#[tokio::test]
async fn each_pasted_line_is_a_command_and_type_ahead_is_not_lost() {
    let fixture = Fixture::with_keys(&[]).await;
    // A terminal wraps pasted text in bracketed paste markers.
    let typed = "\x1b[200~put a 1\nput b 2\x1b[201~\nput c 3\nexit\n";
    let (code, output) = run_interactively(&fixture, &["shell"], typed).await;
    assert_eq!(code, Some(0), "{output}");
    assert_eq!(fixture.keys(), ["a", "b", "c"], "{output}");
}

#[tokio::test]
async fn import_prompts_for_the_format_and_an_invalid_choice_stores_nothing() {
    let fixture = Fixture::with_keys(&[]).await;
    std::fs::write(fixture.dir.path().join("t"), "host,port\ndb1,80\n").unwrap();
    let (code, output) = run_interactively(&fixture, &["import", "t"], "3\n").await;
    assert_eq!(code, Some(2), "{output}");
    assert!(fixture.keys().is_empty());
    let (code, output) = run_interactively(&fixture, &["import", "t"], "2\n").await;
    assert!(output.contains(" import t --header no"), "{output}");
    assert_eq!(code, Some(0), "{output}");
    assert_eq!(fixture.keys(), ["db1", "host"]);
}
