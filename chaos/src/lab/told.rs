//! Prints the outcome of an experiment and converts it to an exit code.
#![expect(
    clippy::print_stderr,
    reason = "a command line tool tells what is amiss on standard error"
)]

use std::fs::OpenOptions;
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::process::ExitCode;

use super::outcome::{Held, Outages, Outcome, Run, Verdict};
use super::page;

/// Maximum number of counterexample lines to print. The HTML report contains all of them.
const PROOF_LINES_MAX: usize = 12;

/// The exit code when no guarantee was broken, but a required one was not exercised.
const NOT_TRIED: u8 = 3;

/// Checks that the report file is writable, so that an error appears before the experiment runs
/// instead of after it. An existing file keeps its contents until the new report is written.
pub(super) fn can_write(report: Option<&Path>) -> Result<(), String> {
    let Some(path) = report else { return Ok(()) };
    let opened = OpenOptions::new().create(true).append(true).open(path);
    let opened = opened.map(drop);
    opened.map_err(|error| format!("cannot write the report {}: {error}", path.display()))
}

/// Prints an outcome, writes the HTML report if a path is given, and returns the exit code for the
/// verdict.
pub(super) fn tell(
    outcome: &Outcome,
    report: Option<&Path>,
    json: bool,
) -> Result<ExitCode, String> {
    if let Some(path) = report {
        let html = page::html(outcome).map_err(|error| error.to_string())?;
        std::fs::write(path, html).map_err(|error| format!("{}: {error}", path.display()))?;
        eprintln!("report written to {}", path.display());
    }
    print(&if json {
        serde_json::to_string(outcome).map_err(|error| error.to_string())?
    } else {
        text(outcome).join("\n")
    })?;
    Ok(match outcome.verdict {
        Held::Held => ExitCode::SUCCESS,
        Held::Broken => ExitCode::FAILURE,
        Held::NotTried => {
            outcome.runs.iter().for_each(say_untried);
            ExitCode::from(NOT_TRIED)
        }
    })
}

/// Prints `text` to standard output. A broken pipe is not an error, because a reader such as `head`
/// may want only the first lines.
fn print(text: &str) -> Result<(), String> {
    match writeln!(std::io::stdout(), "{text}") {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error.to_string()),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Formats the human-readable report: a summary sentence for each keyspace, with broken guarantees
/// first, followed by the details.
fn text(outcome: &Outcome) -> Vec<String> {
    let (broken, others): (Vec<_>, Vec<_>) = outcome
        .runs
        .iter()
        .partition(|run| run.verdict() == Held::Broken);
    let summaries = broken.into_iter().chain(others);
    let mut lines = vec![
        format!("{}: {}", outcome.name, outcome.about),
        String::new(),
    ];
    lines.extend(summaries.map(|run| format!("{}: {}", run.label, run.summary)));
    lines.extend(outcome.runs.iter().flat_map(details));
    lines.extend([String::new(), format!("to reproduce: {}", outcome.repeat)]);
    lines
}

/// Prints the required guarantees that the run did not exercise, and how to fix the experiment.
fn say_untried(run: &Run) {
    let missing: Vec<&str> = run.untried().map(|one| one.promise.as_str()).collect();
    if !missing.is_empty() {
        let missing = missing.join(", ");
        eprintln!(
            "{}: no operation of the run tested these required guarantees: {missing}; change the experiment's `load` settings, or \
             list only the other guarantees in its `hold` setting",
            run.label
        );
    } else if run.verdict() == Held::NotTried {
        eprintln!(
            "{}: the experiment has no guarantees to check; list some in its `hold` setting, or remove `hold` to use the defaults",
            run.label
        );
    }
}

fn details(run: &Run) -> Vec<String> {
    let mut lines = vec![String::new(), format!("{} ({})", run.label, run.settings)];
    lines.extend(run.verdicts.iter().flat_map(verdict));
    for zone in &run.zones {
        let outages = zone.outages.iter().filter_map(outage);
        lines.extend(outages.map(|what| format!("  {:9}  {:13} {what}", "outage", zone.zone)));
    }
    lines
}

fn verdict(verdict: &Verdict) -> Vec<String> {
    let word = match verdict.verdict {
        Held::Held => "held",
        Held::Broken => "BROKEN",
        Held::NotTried => "not tried",
    };
    let why = (verdict.verdict == Held::NotTried).then_some(&verdict.why);
    let proof = verdict.proof.iter().take(PROOF_LINES_MAX);
    let below = why.into_iter().chain(proof);
    let first = format!("  {word:9}  {:13} {}", verdict.promise, verdict.says);
    let below = below.map(|line| format!("             {line}"));
    std::iter::once(first).chain(below).collect()
}

/// Formats the longest of `outages`, or returns `None` if there was no outage.
fn outage(outages: &Outages) -> Option<String> {
    let longest = outages.longest()?;
    let [lasted, from] = [longest.ms(), longest.from_ms].map(|ms| {
        let tenths = (ms + 50) / 100;
        format!("{}.{} s", tenths / 10, tenths % 10)
    });
    let others = match outages.times.len() {
        1 => String::new(),
        count => format!(", the longest of {count} outages"),
    };
    Some(format!(
        "{} for {lasted}, starting at {from}{others}",
        outages.of.name()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::outcome::{Gap, Kind};

    #[test]
    fn sentences_come_first_and_of_them_that_of_a_broken_promise() {
        let run = |label: &str, verdict| Run {
            label: label.to_owned(),
            verdicts: vec![Verdict {
                verdict,
                ..Verdict::default()
            }],
            summary: "so it went.".to_owned(),
            ..Run::default()
        };
        let outcome = Outcome {
            format: 1,
            name: "cut".to_owned(),
            about: "what a cut costs".to_owned(),
            on: String::new(),
            seed: 1,
            version: String::new(),
            commit: String::new(),
            repeat: String::new(),
            experiment: String::new(),
            verdict: Held::Broken,
            runs: vec![run("sync", Held::Held), run("async", Held::Broken)],
        };
        let first = [
            "cut: what a cut costs",
            "",
            "async: so it went.",
            "sync: so it went.",
        ];
        assert_eq!(text(&outcome)[..4], first);
    }

    #[test]
    fn an_outage_is_told_with_its_time_and_none_is_not() {
        let gap = |from_ms, to_ms| Gap { from_ms, to_ms };
        let told = |times| {
            let of = Kind::Linearizable;
            outage(&Outages { of, times })
        };
        let once = "linearizable reads for 15.2 s, starting at 10.1 s";
        assert_eq!(told(vec![gap(10_060, 25_240)]).unwrap(), once);
        let several = told(vec![gap(1_000, 2_000), gap(9_000, 11_500)]).unwrap();
        assert_eq!(
            several,
            "linearizable reads for 2.5 s, starting at 9.0 s, the longest of 2 outages"
        );
        assert_eq!(told(Vec::new()), None);
    }

    #[test]
    fn a_report_that_cannot_be_written_is_told_at_once_and_an_old_one_stays() {
        let missing = Path::new("/dev/null/report.html");
        assert!(
            can_write(Some(missing))
                .unwrap_err()
                .contains("cannot write")
        );
        let old = std::env::temp_dir().join(format!("kv-chaos-report-{}", std::process::id()));
        std::fs::write(&old, "old").unwrap();
        can_write(Some(&old)).unwrap();
        assert_eq!(std::fs::read_to_string(&old).unwrap(), "old");
        std::fs::remove_file(old).unwrap();
    }
}
