//! Tests that the last 50 lines of the output of `.ci/run` say what has failed.

use std::process::Command;

/// Runs `stages` as `.ci/run` would, and returns whether it succeeded and the last 50 lines of its output.
fn run(stages: &str) -> (bool, String) {
    let script = format!(
        "set -euo pipefail; source .ci/stages.sh
         noisy() {{ seq 100; echo \"$1\"; seq 100; return \"$2\"; }}
         {stages}
         is_complete=1"
    );
    let output = Command::new("bash")
        .args(["-c", &script])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .output()
        .unwrap();

    let text = String::from_utf8(output.stdout).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    (
        output.status.success(),
        lines[lines.len().saturating_sub(50)..].join("\n"),
    )
}

#[test]
fn run_without_a_failure_passes() {
    let (has_passed, end) =
        run("run first noisy fine 0; start second noisy fine 0; await_all_stages");

    assert!(has_passed && end.contains("=== passed"), "{end}");
}

#[test]
fn failed_stage_ends_the_run_and_names_its_test() {
    let (has_passed, end) = run("run tests noisy 'FAIL [1s] lost_write' 3; run later true");

    assert!(!has_passed && !end.contains("later"), "{end}");
    assert!(end.contains("FAIL [1s] lost_write"), "{end}");
    assert!(end.ends_with("with exit code 3, in: tests"), "{end}");
}

#[test]
fn every_failure_among_parallel_stages_is_named() {
    let (has_passed, end) = run(
        "for number in 1 2 3 4 5 6 7 8 9; do start stage$number noisy \"FAILED: check $number\" 1; done
         start last noisy fine 0; await_all_stages",
    );

    assert!(!has_passed, "{end}");
    for number in 1..=9 {
        assert!(
            end.contains(&format!("=== stage{number}:\nFAILED: check {number}")),
            "{end}"
        );
    }
}

#[test]
fn interrupted_run_names_the_stage_that_was_running() {
    // The stage lasts until the report has removed its directory.
    let (has_passed, end) = run("hang() {
             echo waiting for a leader
             until [[ -s $results/members.log ]]; do :; done
             kill -TERM $$
             while [[ -d $results ]]; do :; done
         }
         run members hang");

    assert!(!has_passed && end.ends_with("in: members"), "{end}");
    assert!(
        end.contains("=== members:\nwaiting for a leader\n=== INTERRUPTED"),
        "{end}"
    );
}
