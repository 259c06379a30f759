//! Runs a rehearsal (a restore test) of the newest backup.
//!
//! Nodes know neither where backups are stored nor the credentials to read them, so the rehearsal
//! runs the external command that the node's configuration specifies.
//!
//! Invariants:
//! * No data from a request is passed to the command.
//! * At most one rehearsal runs at a time.
//! * Only users with admin permission on the whole cluster can start a rehearsal.

use std::io;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_core::catalog::users::Permission;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;
use tokio::time::timeout;
use tonic::Status;

use crate::access::{Principal, ProtectedResource};
use crate::config::NodeConfig;

/// Time limit of a rehearsal (a test restore of the newest backup). `kv backup rehearse` itself
/// assumes the same limit.
const RUN_TIMEOUT: Duration = Duration::from_hours(24);

/// Maximum number of bytes kept from the end of the output of the command that tests a backup's
/// restore.
const OUTPUT_BYTES_MAX: usize = 32 << 10;

/// The configured command that tests the restore of the newest backup, and the state of its latest
/// run.
#[derive(Debug, Default)]
pub(super) struct BackupRehearsal {
    command: Vec<String>,
    /// This node's address. It is passed to the restore test command as `KV_ENDPOINTS`, unless that
    /// variable is already set.
    endpoint: String,
    last_run: Mutex<RehearsalRun>,
}

#[derive(Debug, Default)]
struct RehearsalRun {
    started_at: Option<Instant>,
    output: Vec<u8>,
    /// Whether the restore test passed, or `None` if it has not finished.
    passed: Option<bool>,
}

impl BackupRehearsal {
    pub(super) fn from_config(config: &NodeConfig) -> Arc<Self> {
        Arc::new(Self {
            command: config.rehearse_command.clone(),
            endpoint: config.node.addr.clone(),
            last_run: Mutex::default(),
        })
    }

    /// Returns the state of the latest backup restore test. If the request sets `begin`, first
    /// starts a new test unless one is in progress.
    pub(super) fn handle(
        self: &Arc<Self>,
        principal: &Principal,
        params: &Value,
    ) -> Result<Value, Status> {
        principal
            .permissions()
            .authorize(Permission::Admin, ProtectedResource::Cluster)
            .map_err(|denied| denied.to_status())?;
        let mut last = self.lock_last_run();
        if params["begin"] == true && (last.started_at.is_none() || last.passed.is_some()) {
            tracing::info!(who = %principal.caller(), "started a backup restore test from the console");
            *last = RehearsalRun {
                started_at: Some(Instant::now()),
                ..RehearsalRun::default()
            };
            tokio::spawn(Arc::clone(self).run());
        }
        Ok(json!({
            "offered": !self.command.is_empty(),
            "begun_ago_ms": last.started_at.map(|at| at.elapsed().as_millis()),
            "passed": last.passed,
            "output": String::from_utf8_lossy(&last.output),
        }))
    }

    async fn run(self: Arc<Self>) {
        let result = timeout(RUN_TIMEOUT, self.run_command())
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()));
        let mut last = self.lock_last_run();
        if let Err(error) = &result {
            last.output.extend(
                format!("cannot run the backup restore test (`rehearse_command` in the node's configuration file): {error}")
                    .bytes(),
            );
        }
        last.passed = Some(result.unwrap_or(false));
    }

    async fn run_command(&self) -> io::Result<bool> {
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
            self.capture_output(child.stdout.take()),
            self.capture_output(child.stderr.take())
        );
        Ok(child.wait().await?.success())
    }

    async fn capture_output(&self, mut pipe: Option<impl AsyncRead + Unpin>) {
        let mut buffer = Vec::with_capacity(OUTPUT_BYTES_MAX);
        while let Some(pipe) = &mut pipe
            && let Ok(1..) = pipe.read_buf(&mut buffer).await
        {
            let output = &mut self.lock_last_run().output;
            output.append(&mut buffer);
            output.drain(..output.len().saturating_sub(OUTPUT_BYTES_MAX));
        }
    }

    fn lock_last_run(&self) -> MutexGuard<'_, RehearsalRun> {
        self.last_run.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn run(args: &[&str]) -> (Option<bool>, String) {
        let command = args.iter().map(ToString::to_string).collect();
        let rehearsal = Arc::new(BackupRehearsal {
            command,
            ..BackupRehearsal::default()
        });
        Arc::clone(&rehearsal).run().await;
        let last = rehearsal.lock_last_run();
        (
            last.passed,
            String::from_utf8_lossy(&last.output).into_owned(),
        )
    }

    #[tokio::test]
    async fn rehearsal_passes_only_if_the_command_exits_successfully() {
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
