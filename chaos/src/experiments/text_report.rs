//! Prints the outcome of an experiment and converts it to an exit code.
#![expect(
    clippy::print_stderr,
    reason = "a command line tool tells what is amiss on standard error"
)]

use std::fs::OpenOptions;
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::process::ExitCode;

use super::html_report;
use super::outcome::{ExperimentOutcome, GuaranteeStatus, GuaranteeVerdict, KeyspaceRun, Outages};

/// Maximum number of counterexample lines to print. The HTML report contains all of them.
const COUNTEREXAMPLE_LINES_MAX: usize = 12;

/// The exit code when no guarantee was broken, but a required one was not exercised.
const EXIT_NOT_TRIED: u8 = 3;

/// Checks that the report file is writable, so that an error appears before the experiment runs
/// instead of after it. An existing file keeps its contents until the new report is written.
pub(super) fn check_writable(report: Option<&Path>) -> Result<(), String> {
    let Some(path) = report else { return Ok(()) };
    let opened = OpenOptions::new().create(true).append(true).open(path);
    let opened = opened.map(drop);
    opened.map_err(|error| format!("cannot write the report {}: {error}", path.display()))
}

/// Prints the results of an experiment, writes the HTML report if a path is given, and returns the
/// exit code for the overall verdict.
pub(super) fn report_outcome(
    outcome: &ExperimentOutcome,
    report: Option<&Path>,
    json: bool,
) -> Result<ExitCode, String> {
    if let Some(path) = report {
        let html = html_report::render(outcome).map_err(|error| error.to_string())?;
        std::fs::write(path, html).map_err(|error| format!("{}: {error}", path.display()))?;
        eprintln!("report written to {}", path.display());
    }
    print_stdout(&if json {
        serde_json::to_string(outcome).map_err(|error| error.to_string())?
    } else {
        format_outcome(outcome).join("\n")
    })?;
    Ok(match outcome.verdict {
        GuaranteeStatus::Held => ExitCode::SUCCESS,
        GuaranteeStatus::Broken => ExitCode::FAILURE,
        GuaranteeStatus::NotTried => {
            outcome.runs.iter().for_each(warn_unexercised);
            ExitCode::from(EXIT_NOT_TRIED)
        }
    })
}

/// Prints `text` to standard output. A broken pipe is not an error, because a reader such as `head`
/// may want only the first lines.
fn print_stdout(text: &str) -> Result<(), String> {
    match writeln!(std::io::stdout(), "{text}") {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error.to_string()),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Formats the human-readable report: a summary sentence for each keyspace, with broken guarantees
/// first, followed by the details.
fn format_outcome(outcome: &ExperimentOutcome) -> Vec<String> {
    let (broken, others): (Vec<_>, Vec<_>) = outcome
        .runs
        .iter()
        .partition(|run| run.verdict() == GuaranteeStatus::Broken);
    let summaries = broken.into_iter().chain(others);
    let mut lines = vec![
        format!("{}: {}", outcome.name, outcome.about),
        String::new(),
    ];
    lines.extend(summaries.map(|run| format!("{}: {}", run.label, run.summary)));
    lines.extend(outcome.runs.iter().flat_map(format_run));
    lines.extend([String::new(), format!("to reproduce: {}", outcome.repeat)]);
    lines
}

/// Prints the required guarantees that the run did not exercise, and how to fix the experiment.
fn warn_unexercised(run: &KeyspaceRun) {
    let missing: Vec<&str> = run
        .unexercised()
        .map(|result| result.promise.as_str())
        .collect();
    if !missing.is_empty() {
        let missing = missing.join(", ");
        eprintln!(
            "{}: no operation of the run tested these required guarantees: {missing}; change the experiment's `load` settings, or \
             list only the other guarantees in its `hold` setting",
            run.label
        );
    } else if run.verdict() == GuaranteeStatus::NotTried {
        eprintln!(
            "{}: the experiment has no guarantees to check; list some in its `hold` setting, or remove `hold` to use the defaults",
            run.label
        );
    }
}

fn format_run(run: &KeyspaceRun) -> Vec<String> {
    let mut lines = vec![String::new(), format!("{} ({})", run.label, run.settings)];
    lines.extend(run.workload.iter().map(|summary| format!("  {summary}")));
    lines.extend(run.verdicts.iter().flat_map(format_verdict));
    for zone in &run.zones {
        let outages = zone.outages.iter().filter_map(format_outages);
        lines.extend(outages.map(|text| format!("  {:9}  {:13} {text}", "outage", zone.zone)));
    }
    lines
}

fn format_verdict(verdict: &GuaranteeVerdict) -> Vec<String> {
    let status = match verdict.verdict {
        GuaranteeStatus::Held => "held",
        GuaranteeStatus::Broken => "BROKEN",
        GuaranteeStatus::NotTried => "not tried",
    };
    let reason = (verdict.verdict == GuaranteeStatus::NotTried).then_some(&verdict.why);
    let counterexample = verdict.proof.iter().take(COUNTEREXAMPLE_LINES_MAX);
    let detail_lines = reason.into_iter().chain(counterexample);
    let first = format!("  {status:9}  {:13} {}", verdict.promise, verdict.says);
    let detail_lines = detail_lines.map(|line| format!("             {line}"));
    std::iter::once(first).chain(detail_lines).collect()
}

/// Formats the longest of `outages`, or returns `None` if there was no outage.
fn format_outages(outages: &Outages) -> Option<String> {
    let longest = outages.longest()?;
    let [duration, from] = [longest.duration_ms(), longest.from_ms].map(|ms| {
        let tenths = (ms + 50) / 100;
        format!("{}.{} s", tenths / 10, tenths % 10)
    });
    let others = match outages.times.len() {
        1 => String::new(),
        count => format!(", the longest of {count} outages"),
    };
    Some(format!(
        "{} for {duration}, starting at {from}{others}",
        outages.of.name()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiments::outcome::{OpKind, TimeInterval};

    #[test]
    fn summaries_come_first_starting_with_a_broken_guarantee() {
        let run = |label: &str, verdict| KeyspaceRun {
            label: label.to_owned(),
            verdicts: vec![GuaranteeVerdict {
                verdict,
                ..GuaranteeVerdict::default()
            }],
            summary: "so it went.".to_owned(),
            ..KeyspaceRun::default()
        };
        let outcome = ExperimentOutcome {
            format: 1,
            name: "cut".to_owned(),
            about: "what a cut costs".to_owned(),
            on: String::new(),
            seed: 1,
            version: String::new(),
            commit: String::new(),
            repeat: String::new(),
            experiment: String::new(),
            verdict: GuaranteeStatus::Broken,
            runs: vec![
                run("sync", GuaranteeStatus::Held),
                run("async", GuaranteeStatus::Broken),
            ],
        };
        let first = [
            "cut: what a cut costs",
            "",
            "async: so it went.",
            "sync: so it went.",
        ];
        assert_eq!(format_outcome(&outcome)[..4], first);
    }

    #[test]
    fn longest_outage_is_printed_with_its_duration_and_start() {
        let gap = |from_ms, to_ms| TimeInterval { from_ms, to_ms };
        let describe = |times| {
            let of = OpKind::Linearizable;
            format_outages(&Outages { of, times })
        };
        let once = "linearizable reads for 15.2 s, starting at 10.1 s";
        assert_eq!(describe(vec![gap(10_060, 25_240)]).unwrap(), once);
        let several = describe(vec![gap(1_000, 2_000), gap(9_000, 11_500)]).unwrap();
        assert_eq!(
            several,
            "linearizable reads for 2.5 s, starting at 9.0 s, the longest of 2 outages"
        );
        assert_eq!(describe(Vec::new()), None);
    }

    #[test]
    fn writability_check_detects_a_bad_path_and_keeps_an_old_report() {
        let missing = Path::new("/dev/null/report.html");
        assert!(
            check_writable(Some(missing))
                .unwrap_err()
                .contains("cannot write")
        );
        let old = std::env::temp_dir().join(format!("kv-chaos-report-{}", std::process::id()));
        std::fs::write(&old, "old").unwrap();
        check_writable(Some(&old)).unwrap();
        assert_eq!(std::fs::read_to_string(&old).unwrap(), "old");
        std::fs::remove_file(old).unwrap();
    }
}
