//! Prints the result of a history check and converts it to an exit code.
#![expect(
    clippy::print_stdout,
    reason = "a command line tool reports on standard output"
)]

use std::path::Path;
use std::process::ExitCode;

use super::judge::{Judgement, Workload, judge};

/// Maximum number of findings that are printed in full.
const SHOWN_MAX: usize = 5;

/// Prints a check result and returns the exit code, which is 0 if no anomaly was found.
pub fn tell(judgement: &Judgement) -> ExitCode {
    let Judgement {
        operations,
        findings,
        undecided,
    } = judgement;
    for what in undecided {
        println!("undecided: {what}");
    }
    for finding in findings.iter().take(SHOWN_MAX) {
        println!("{finding}");
    }
    if findings.is_empty() {
        println!("checked {operations} operations, found no anomalies");
        return ExitCode::SUCCESS;
    }
    let mut names: Vec<&str> = findings
        .iter()
        .map(|finding| finding.anomaly.name())
        .collect();
    names.sort_unstable();
    names.dedup();
    println!(
        "VIOLATION: {} anomalies in {operations} operations: {}",
        findings.len(),
        names.join(" ")
    );
    ExitCode::FAILURE
}

/// Checks a history file. Returns exit code 0 if no anomaly was found, 1 if one was found, and 2 if
/// the file is not a valid history.
pub fn check_file(path: &Path, workload: Option<Workload>) -> ExitCode {
    match read_and_judge(path, workload) {
        Ok(judgement) => tell(&judgement),
        Err(why) => {
            println!("error: {}: {why}", path.display());
            ExitCode::from(2)
        }
    }
}

fn read_and_judge(path: &Path, workload: Option<Workload>) -> Result<Judgement, String> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
    let workload = workload.unwrap_or_else(|| Workload::of(&text));
    println!("workload {workload}");
    let judgement = judge(workload, &text).map_err(|error| error.to_string())?;
    if judgement.operations == 0 {
        return Err("the history is empty, so nothing was checked".to_owned());
    }
    Ok(judgement)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_history_is_no_proof() {
        for workload in [None, Some(Workload::Append), Some(Workload::Bank)] {
            let judged = read_and_judge(Path::new("/dev/null"), workload);
            assert!(judged.unwrap_err().contains("empty"));
        }
    }
}
