//! Runs a rehearsal (a restore test) of the newest backup.
//!
//! Nodes know neither the location of backups nor the keys to it, so the rehearsal runs the
//! external command that the node's configuration specifies.
//!
//! Invariants:
//! * No data from a request is passed to the command.
//! * At most one rehearsal runs at a time.
//! * Only users with admin permission on the whole cluster can start a rehearsal.

use std::io;
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use meridian_core::catalog::users::Right;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;
use tokio::time::timeout;
use tonic::Status;

use crate::access::{Bearer, What};
use crate::config::NodeConfig;

/// Time limit of a rehearsal. `kv backup rehearse` itself assumes the same limit.
const TIME_MAX: Duration = Duration::from_hours(24);

/// Maximum number of bytes kept from the end of the command's output.
const OUTPUT_BYTES_MAX: usize = 32 << 10;

/// The configured rehearsal command and the state of its latest run.
#[derive(Debug, Default)]
pub(super) struct Rehearsal {
    command: Vec<String>,
    /// This node's address. It is passed to the command as `KV_ENDPOINTS`, unless that variable is
    /// already set.
    endpoint: String,
    last: Mutex<Run>,
}

#[derive(Debug, Default)]
struct Run {
    begun: Option<Instant>,
    output: Vec<u8>,
    /// Whether the rehearsal passed, or `None` if it has not finished.
    passed: Option<bool>,
}

impl Rehearsal {
    pub(super) fn of(config: &NodeConfig) -> Arc<Self> {
        Arc::new(Self {
            command: config.rehearse_command.clone(),
            endpoint: config.node.addr.clone(),
            last: Mutex::default(),
        })
    }

    /// Returns the state of the latest run. If the request sets `begin`, first starts a new run
    /// unless one is in progress.
    pub(super) fn answer(
        self: &Arc<Self>,
        bearer: &Bearer,
        asked: &Value,
    ) -> Result<Value, Status> {
        bearer
            .rights()
            .judge(Right::Admin, What::Everything)
            .map_err(|denied| denied.to_status())?;
        let mut last = self.last();
        if asked["begin"] == true && (last.begun.is_none() || last.passed.is_some()) {
            tracing::info!(who = %bearer.caller(), "started a backup restore test from the console");
            *last = Run {
                begun: Some(Instant::now()),
                ..Run::default()
            };
            tokio::spawn(Arc::clone(self).run());
        }
        Ok(json!({
            "offered": !self.command.is_empty(),
            "begun_ago_ms": last.begun.map(|at| at.elapsed().as_millis()),
            "passed": last.passed,
            "output": String::from_utf8_lossy(&last.output),
        }))
    }

    async fn run(self: Arc<Self>) {
        let ended = timeout(TIME_MAX, self.command())
            .await
            .unwrap_or_else(|late| Err(late.into()));
        let mut last = self.last();
        if let Err(error) = &ended {
            last.output.extend(
                format!("cannot run the backup restore test (`rehearse_command` in the node's configuration file): {error}")
                    .bytes(),
            );
        }
        last.passed = Some(ended.unwrap_or(false));
    }

    async fn command(&self) -> io::Result<bool> {
        let (program, arguments) = self
            .command
            .split_first()
            .ok_or_else(|| io::Error::other("no command is configured"))?;
        let endpoints = std::env::var("KV_ENDPOINTS").unwrap_or_else(|_| self.endpoint.clone());
        let mut command = Command::new(program);
        command
            .args(arguments)
            .env("KV_ENDPOINTS", endpoints)
            .kill_on_drop(true);
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        tokio::join!(
            self.keep(child.stdout.take()),
            self.keep(child.stderr.take())
        );
        Ok(child.wait().await?.success())
    }

    async fn keep(&self, mut pipe: Option<impl AsyncRead + Unpin>) {
        let mut read = Vec::with_capacity(OUTPUT_BYTES_MAX);
        while let Some(pipe) = &mut pipe
            && let Ok(1..) = pipe.read_buf(&mut read).await
        {
            let output = &mut self.last().output;
            output.append(&mut read);
            output.drain(..output.len().saturating_sub(OUTPUT_BYTES_MAX));
        }
    }

    fn last(&self) -> MutexGuard<'_, Run> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn run(words: &[&str]) -> (Option<bool>, String) {
        let command = words.iter().map(ToString::to_string).collect();
        let rehearsal = Arc::new(Rehearsal {
            command,
            ..Rehearsal::default()
        });
        Arc::clone(&rehearsal).run().await;
        let last = rehearsal.last();
        (
            last.passed,
            String::from_utf8_lossy(&last.output).into_owned(),
        )
    }

    #[tokio::test]
    async fn only_a_command_that_ran_and_ended_well_has_passed() {
        assert_eq!(
            run(&["echo", "whole"]).await,
            (Some(true), "whole\n".into())
        );
        assert_eq!(run(&["false"]).await.0, Some(false));
        assert_eq!(run(&[]).await.0, Some(false));
        assert!(
            run(&["/no/such/program"])
                .await
                .1
                .contains("rehearse_command")
        );
        assert_eq!(run(&["seq", "100000"]).await.1.len(), OUTPUT_BYTES_MAX);
    }
}
