//! Runs the experiments that take measurements within a time limit, and prints their reports. On
//! failure it prints one line with the command that reproduces the run.
//!
//! There are two kinds of failure:
//! * A guarantee is *broken*: data is lost or inconsistent, or a request succeeded that must not
//!   succeed.
//! * A target is *missed*: something took longer than it should.
//!
//! Both result in exit code 1. The JSON report lists them separately.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command line tool reports on standard output"
)]

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use meridian_sim::run::build_commit;
use serde::Serialize;

use super::harness::{ClientThreads, PRINTED_VIOLATIONS_MAX, run_in_temp_dir};

/// The broken guarantees and the missed performance targets that an experiment found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct ExperimentFailures {
    /// One message for each violated guarantee.
    pub(super) broken: Vec<String>,
    /// One message for each missed performance target, such as a failover that took too long.
    pub(super) missed: Vec<String>,
}

impl ExperimentFailures {
    /// Records a missed performance target with the text from `message`, unless `reached` is
    /// `true`.
    pub(super) fn check_target(&mut self, reached: bool, message: impl FnOnce() -> String) {
        if !reached {
            self.missed.push(message());
        }
    }
}

/// Runs one experiment with a time limit, and prints its report.
pub(super) struct ExperimentRunner {
    /// The name of the experiment's subcommand.
    pub(super) name: &'static str,
    /// The command that reproduces the run, including the seed if the experiment has one.
    pub(super) command: String,
    /// The time after which the experiment is aborted.
    pub(super) time_max: Duration,
    /// Whether to print the report as one JSON object.
    pub(super) json: bool,
}

/// The result of an experiment, which can be printed as text or as JSON.
pub(super) trait ExperimentReport: Serialize {
    /// Returns the violated guarantees and the missed performance targets.
    fn failures(&self) -> &ExperimentFailures;
    /// Prints the report as human-readable text.
    fn print_text(&self);
}

/// The adjustment to the client thread's nice value, which gives it a higher CPU priority than the
/// threads of the nodes.
const CLIENT_NICE_ADJUSTMENT: i32 = -10;

/// Raises the CPU priority of the current thread above that of the nodes.
///
/// In production, clients have their own CPUs. Here they share the CPUs with the nodes, so a
/// measured latency also includes the time for which the measuring thread waited for a CPU. Call
/// this after the nodes have started, because nodes that start later inherit the priority. If the
/// process is not permitted to raise its priority, measured latencies are higher.
pub(super) fn raise_cpu_priority() {
    if let Err(error) = rustix::process::nice(CLIENT_NICE_ADJUSTMENT) {
        eprintln!(
            "cannot raise the CPU priority of the clients, so measured latencies may be higher: {error}"
        );
    }
}

impl ExperimentRunner {
    /// Runs `measure` in a temporary directory and prints its report. The exit code is 0 without
    /// failures, 1 with failures, and 2 if the experiment could not be run.
    pub(super) fn run<R: ExperimentReport>(
        &self,
        measure: impl AsyncFnOnce(&Path) -> Result<R, String>,
    ) -> ExitCode {
        let outcome = run_in_temp_dir(self.name, ClientThreads::Current, async |dir| {
            let timed_out = |_| {
                format!(
                    "the experiment timed out after {} s",
                    self.time_max.as_secs()
                )
            };
            tokio::time::timeout(self.time_max, measure(dir))
                .await
                .map_err(timed_out)?
        });

        outcome
            .and_then(|report| self.print_report(&report))
            .unwrap_or_else(|message| {
                eprintln!("error: {message}");
                eprintln!("{}", self.reproduce_line(&format!("error={message:?}")));
                ExitCode::from(2)
            })
    }

    fn print_report<R: ExperimentReport>(&self, report: &R) -> Result<ExitCode, String> {
        if self.json {
            let json = serde_json::to_string(report).map_err(|error| error.to_string())?;
            println!("{json}");
        } else {
            report.print_text();
        }
        let lines = self.failure_lines(report.failures());
        for line in &lines {
            eprintln!("{line}");
        }
        Ok(if lines.is_empty() {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    }

    /// Returns the lines that describe `failures`, or no lines if there are none. The last line has
    /// the command that reproduces the run.
    fn failure_lines(&self, failures: &ExperimentFailures) -> Vec<String> {
        let ExperimentFailures { broken, missed } = failures;
        if broken.is_empty() && missed.is_empty() {
            return Vec::new();
        }
        let labeled = |label: &'static str, messages: &[String]| {
            let lines = messages.iter().take(PRINTED_VIOLATIONS_MAX);
            let lines = lines.map(|message| format!("{label} {message}"));
            lines.collect::<Vec<_>>()
        };
        let mut lines = labeled("BROKEN", broken);
        lines.extend(labeled("MISSED", missed));
        let counts = format!("broken={} missed={}", broken.len(), missed.len());
        lines.push(self.reproduce_line(&counts));
        lines
    }

    fn reproduce_line(&self, details: &str) -> String {
        let Self { name, command, .. } = self;
        format!(
            "FAIL experiment={name} {details} commit={} reproduce: {command}",
            build_commit()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn experiment() -> ExperimentRunner {
        ExperimentRunner {
            name: "lag",
            command: "kv-chaos lag --seed 7".to_owned(),
            time_max: Duration::from_secs(1),
            json: false,
        }
    }

    #[test]
    fn failure_ends_with_a_reproduce_line_and_success_prints_nothing() {
        let mut failures = ExperimentFailures::default();
        failures.check_target(true, || "never".to_owned());
        assert_eq!(experiment().failure_lines(&failures), Vec::<String>::new());
        failures.check_target(false, || "zone-1 to zone-2 took 99 ms".to_owned());
        let lines = experiment().failure_lines(&failures);
        assert_eq!(lines.first().unwrap(), "MISSED zone-1 to zone-2 took 99 ms");
        let last = lines.last().unwrap();
        assert!(last.starts_with("FAIL experiment=lag broken=0 missed=1 commit="));
        assert!(last.ends_with("reproduce: kv-chaos lag --seed 7"));
    }
}
