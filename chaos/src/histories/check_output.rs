//! Prints the result of a history check and converts it to an exit code.
#![expect(
    clippy::print_stdout,
    reason = "a command line tool reports on standard output"
)]

use std::path::Path;
use std::process::ExitCode;

use super::check::{HistoryCheckResult, Workload, check_history};

/// The maximum number of anomalies that are printed with their details.
const PRINTED_FINDINGS_MAX: usize = 5;

/// Prints a check result and returns the exit code, which is 0 if no anomaly was found.
pub fn print_result(result: &HistoryCheckResult) -> ExitCode {
    let HistoryCheckResult {
        operations,
        findings,
        undecided,
    } = result;
    for reason in undecided {
        println!("undecided: {reason}");
    }
    for finding in findings.iter().take(PRINTED_FINDINGS_MAX) {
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
    match read_and_check(path, workload) {
        Ok(result) => print_result(&result),
        Err(error) => {
            println!("error: {}: {error}", path.display());
            ExitCode::from(2)
        }
    }
}

fn read_and_check(path: &Path, workload: Option<Workload>) -> Result<HistoryCheckResult, String> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
    let workload = workload.unwrap_or_else(|| Workload::detect(&text));
    println!("workload {workload}");
    let result = check_history(workload, &text).map_err(|error| error.to_string())?;
    if result.operations == 0 {
        return Err("the history is empty, so nothing was checked".to_owned());
    }
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_history_is_an_error() {
        for workload in [None, Some(Workload::Append), Some(Workload::Bank)] {
            let result = read_and_check(Path::new("/dev/null"), workload);
            assert!(result.unwrap_err().contains("empty"));
        }
    }
}
