//! The set-up that all experiments on real processes share: a runtime, a temporary directory, and the
//! handling of signals.
//!
//! Invariant: however an experiment ends, its processes, mounts and directories are removed before
//! the exit code is returned.
#![expect(
    clippy::print_stdout,
    reason = "a command line tool reports on standard output"
)]

use std::path::Path;
use std::process::ExitCode;

use meridian_cluster::shutdown_signals::ShutdownSignals;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

/// The maximum number of violations that are printed.
pub(super) const PRINTED_VIOLATIONS_MAX: usize = 20;

/// The threads on which an experiment's clients run.
#[derive(Clone, Copy, Debug)]
pub(super) enum ClientThreads {
    /// Only the calling thread, which keeps the clients' CPU cost low and steady.
    Current,
    /// One worker thread per CPU.
    PerCpu,
}

/// The runtime and the directory of one experiment. Dropping it removes the directory.
pub(super) struct Harness {
    runtime: Runtime,
    dir: TempDir,
}

impl Harness {
    /// Prepares the experiment of the subcommand `name`.
    pub(super) fn new(name: &str, threads: ClientThreads) -> Result<Self, String> {
        let mut builder = match threads {
            ClientThreads::Current => Builder::new_current_thread(),
            ClientThreads::PerCpu => Builder::new_multi_thread(),
        };

        let runtime = builder
            .enable_all()
            .build()
            .map_err(|error| error.to_string())?;
        let dir =
            TempDir::with_prefix(format!("kv-chaos-{name}-")).map_err(|error| error.to_string())?;
        Ok(Self { runtime, dir })
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Runs `experiment` in the directory. A signal drops it, which kills its processes.
    pub(super) fn run<R>(
        &self,
        experiment: impl AsyncFnOnce(&Path) -> Result<R, String>,
    ) -> Result<R, String> {
        self.runtime.block_on(async {
            let mut signals = ShutdownSignals::new().map_err(|error| error.to_string())?;
            tokio::select! {
                outcome = experiment(self.dir()) => outcome,
                () = signals.recv() => Err("interrupted".to_owned()),
            }
        })
    }
}

/// Runs `experiment` in a new [`Harness`].
pub(super) fn run_in_temp_dir<R>(
    name: &str,
    threads: ClientThreads,
    experiment: impl AsyncFnOnce(&Path) -> Result<R, String>,
) -> Result<R, String> {
    Harness::new(name, threads)?.run(experiment)
}

/// Prints why an experiment could not be run, and returns the exit code for that.
pub(super) fn report_error(message: &str) -> ExitCode {
    println!("error: {message}");
    ExitCode::from(2)
}
