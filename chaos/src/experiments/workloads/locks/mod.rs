//! Several processes compete for one lease, and access a resource with its
//! fencing token. Some holders are paused for longer than the lease's TTL.
//!
//! A lease alone does not protect a resource from a holder that was paused and does not know that
//! its lease has expired. The fencing token does, provided that tokens only increase and no two
//! holders get the same token. The resource is a register inside this program, not in Meridian. It
//! represents an external system that checks fencing tokens.
//!
//! `contender` implements one competing process, `fenced_register` implements the resource and
//! pauses the holders, and `checker` lists and checks the guarantees.

mod checker;
mod contender;
mod fenced_register;

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use meridian_core::catalog::Mode;
use serde::Deserialize;
use tokio::net::UnixListener;

use super::stage::{POLL_INTERVAL, Stage, error_text};
use super::workload::{CLIENTS, Findings, Profile, Workload, WorkloadRun, check_range};
use crate::experiments::guarantee::Guarantee;
use fenced_register::FencedRegister;

pub use contender::{ContendArgs, contend};

/// The workload `locks`. Each acquisition counts as a write.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Locks {
    /// The number of processes that compete for the lease.
    pub contenders: u64,
    /// The TTL of the lease.
    pub ttl_ms: u64,
    /// One in this many holders is paused for longer than the TTL. 0 disables pauses.
    pub pause_one_in: u64,
}

impl Default for Locks {
    fn default() -> Self {
        Self {
            contenders: 16,
            ttl_ms: 1_000,
            pause_one_in: 10,
        }
    }
}

impl Workload for Locks {
    fn profile(&self) -> Result<Profile, String> {
        check_range("contenders", self.contenders, CLIENTS)?;
        check_range("ttl-ms", self.ttl_ms, 1..=60_000)?;
        Ok(Profile::new(
            Guarantee::Fencing,
            &[Mode::Sync, Mode::Snapshot],
        ))
    }

    fn run<'a>(&'a self, stage: &'a Stage) -> WorkloadRun<'a> {
        Box::pin(self.run_on(stage))
    }
}

impl Locks {
    async fn run_on(&self, stage: &Stage) -> Result<Findings, String> {
        let socket = stage.dir.join("register");
        let listener = UnixListener::bind(&socket).map_err(error_text)?;
        let register = Arc::new(FencedRegister::new(
            stage.clone(),
            self.ttl_ms,
            self.pause_one_in,
        ));
        let server = tokio::spawn(Arc::clone(&register).serve(listener));

        let mut contenders = Contenders::start(self, stage, &socket)?;
        stage.begin();
        let ended = contenders.wait().await;
        server.abort();
        ended?;

        let result = checker::check_events(&register.events());
        Ok(Findings {
            summary: result.summary(),
            is_exercised: result.acquisitions > 1,
            violations: result.findings,
        })
    }
}

/// The child processes that compete for the lease. Dropping this value kills them.
struct Contenders(Vec<Child>);

impl Contenders {
    fn start(settings: &Locks, stage: &Stage, register: &Path) -> Result<Self, String> {
        let program = std::env::current_exe().map_err(|error| error.to_string())?;
        let mut started = Self(Vec::new());
        for (number, zone) in
            (0..settings.contenders).zip(stage.consistent_zones().into_iter().cycle())
        {
            let child = Command::new(&program)
                .arg("contend")
                .args(["--endpoints", &stage.zone(zone)?.endpoints.join(",")])
                .arg("--register")
                .arg(register)
                .args(["--ttl-ms", &settings.ttl_ms.to_string()])
                .args(["--number", &number.to_string()])
                .stdin(Stdio::null())
                .spawn()
                .map_err(|error| format!("{}: {error}", program.display()))?;
            started.0.push(child);
        }
        Ok(started)
    }

    /// Waits until all processes have exited. Fails if one of them fails.
    async fn wait(&mut self) -> Result<(), String> {
        loop {
            let mut running = false;
            for child in &mut self.0 {
                match child.try_wait() {
                    Ok(None) => running = true,
                    Ok(Some(status)) if status.success() => {}
                    Ok(Some(status)) => {
                        return Err(format!(
                            "a client process of the lock test failed with {status}"
                        ));
                    }
                    Err(error) => return Err(error.to_string()),
                }
            }
            if !running {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Contenders {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // Ignore errors, because the child may have exited already. SIGKILL also terminates a
            // paused child.
            drop(child.kill());
            drop(child.wait());
        }
    }
}
