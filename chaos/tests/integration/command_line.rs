//! Tests that `kv-chaos` ignores no option.

use std::process::Command;

/// Runs `kv-chaos`, and returns its exit code and all its output.
fn run(line: &str) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv-chaos"));
    let output = command.args(line.split(' ')).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(text).unwrap())
}

#[test]
fn option_without_an_effect_is_rejected() {
    for (line, option) in [
        (
            "run zone-cut --on local --plant lose-sibling --show",
            "--plant",
        ),
        ("run zone-cut --node-bin kv-node --show", "--node-bin"),
        ("run zone-cut --show --json", "--json"),
        ("run --plant lose-sibling", "EXPERIMENT"),
        ("swarm --seeds 0 --mode sync --retires always", "--retires"),
        ("swarm --seeds 0 --topology 3x1 --deaths always", "--deaths"),
        (
            "swarm --seeds 0 --scenario disaster --splits always",
            "--splits",
        ),
    ] {
        let (code, text) = run(line);
        assert!(code == Some(2) && text.contains(option), "{line}: {text}");
    }
}

#[test]
fn options_with_an_effect_are_accepted() {
    for line in [
        "run",
        "run zone-cut --plant lose-sibling --show",
        "swarm --seeds 0 --retires always --wan always",
    ] {
        let (code, text) = run(line);
        assert_eq!(code, Some(0), "{line}: {text}");
    }
}
