//! Tests of the output and the confirmation prompts of `kv` on a terminal.

use std::fs::File;
use std::io::Write as _;

use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};

use super::Bench;

/// Runs `kv` on a pseudo-terminal with `typed` as keyboard input. Returns the exit code and the
/// terminal's output.
async fn at_terminal(bench: &Bench, arguments: &[&str], typed: &str) -> (Option<i32>, String) {
    let mut command = bench.command(arguments);
    // Start a new process group, as an interactive shell does for each command.
    command.process_group(0);
    shown(command, typed).await
}

async fn shown(mut command: tokio::process::Command, typed: &str) -> (Option<i32>, String) {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY;
    let screen = openpt(flags).unwrap();
    unlockpt(&screen).unwrap();
    let terminal = ioctl_tiocgptpeer(&screen, flags).unwrap();
    let mut screen = File::from(screen);
    screen.write_all(typed.as_bytes()).unwrap();
    command
        .stdin(terminal.try_clone().unwrap())
        .stdout(terminal.try_clone().unwrap())
        .stderr(terminal);
    let mut child = command.spawn().unwrap();
    // Drop this process's handles to the terminal, so that it closes when the child exits.
    drop(command);
    let status = child.wait().await.unwrap();
    let mut shown = Vec::new();
    // Reading a closed terminal ends with an error instead of EOF, so the result is ignored.
    drop(std::io::copy(&mut screen, &mut shown));
    (status.code(), String::from_utf8(shown).unwrap())
}

#[tokio::test]
async fn somebody_is_told_what_a_keyspace_holds_before_it_is_deleted() {
    let bench = Bench::with(&[("a", "x"), ("b", "x")]).await;
    let delete = ["keyspace", "delete", "default"];
    let (code, shown) = at_terminal(&bench, &delete, "n\n").await;
    assert_eq!(code, Some(1), "{shown}");
    assert!(shown.contains("keyspace default (2 keys)"), "{shown}");
    assert_eq!(bench.keys(), ["a", "b"]);
    let (code, shown) = at_terminal(&bench, &delete, "y\n").await;
    assert_eq!(code, Some(0), "{shown}");
    assert!(bench.keys().is_empty());
}

#[tokio::test]
async fn who_says_yes_at_once_is_not_asked() {
    let bench = Bench::with(&[("a", "x")]).await;
    let delete = ["keyspace", "delete", "default", "--yes"];
    let (code, shown) = at_terminal(&bench, &delete, "").await;
    assert_eq!((code, shown.contains("[y/N]")), (Some(0), false));
}

#[tokio::test]
async fn a_line_of_a_shell_script_that_is_run_from_a_terminal_is_not_asked_about() {
    let bench = Bench::with(&[("a", "x")]).await;
    let delete = bench.command(&["keyspace", "delete", "default"]);
    let (code, screen) = shown(delete, "").await;
    assert_eq!((code, screen.contains("[y/N]")), (Some(0), false));
}

#[tokio::test]
async fn keys_that_begin_alike_are_counted_before_they_are_deleted() {
    let bench = Bench::with(&[("a/1", "x"), ("a/2", "x"), ("b", "x")]).await;
    let delete = ["delete", "--prefix", "a/"];
    let (code, shown) = at_terminal(&bench, &delete, "\n").await;
    assert_eq!(code, Some(1), "{shown}");
    assert!(
        shown.contains("from keyspace default (to be deleted: 2 keys)"),
        "{shown}"
    );
    at_terminal(&bench, &delete, "yes\n").await;
    assert_eq!(bench.keys(), ["b"]);
}

#[tokio::test]
async fn a_script_that_is_run_from_a_terminal_deletes_unasked() {
    let bench = Bench::with(&[("a", "x")]).await;
    let script = bench.folder.path().join("script");
    std::fs::write(script, "keyspace delete default\n").unwrap();
    let (code, shown) = at_terminal(&bench, &["shell", "--script", "script"], "").await;
    assert_eq!(code, Some(0), "{shown}");
    assert!(bench.keys().is_empty());
}

#[tokio::test]
async fn somebody_sees_where_a_value_comes_from_and_how_long_it_stays() {
    let bench = Bench::with(&[]).await;
    bench.kv(&["put", "k", "v", "--ttl", "1h"]).await;
    let (code, shown) = at_terminal(&bench, &["get", "k"], "").await;
    assert_eq!(code, Some(0));
    assert!(shown.starts_with("v\r\n  a, "), "{shown}");
    assert!(shown.contains("expires in"), "{shown}");
}

#[tokio::test]
async fn each_pasted_line_is_a_command_and_none_that_is_typed_ahead_is_lost() {
    let bench = Bench::with(&[]).await;
    // A terminal wraps pasted text in bracketed paste markers.
    let typed = "\x1b[200~put a 1\nput b 2\x1b[201~\nput c 3\nexit\n";
    let (code, shown) = at_terminal(&bench, &["shell"], typed).await;
    assert_eq!(code, Some(0), "{shown}");
    assert_eq!(bench.keys(), ["a", "b", "c"], "{shown}");
}

#[tokio::test]
async fn somebody_chooses_how_a_file_is_read_and_any_other_key_stores_nothing() {
    let bench = Bench::with(&[]).await;
    std::fs::write(bench.folder.path().join("t"), "host,port\ndb1,80\n").unwrap();
    let (code, shown) = at_terminal(&bench, &["import", "t"], "3\n").await;
    assert_eq!(code, Some(2), "{shown}");
    assert!(bench.keys().is_empty());
    let (code, shown) = at_terminal(&bench, &["import", "t"], "2\n").await;
    assert!(shown.contains(" import t --header no"), "{shown}");
    assert_eq!(code, Some(0), "{shown}");
    assert_eq!(bench.keys(), ["db1", "host"]);
}
