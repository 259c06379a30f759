//! The test resource that the lease protects: a register that rejects any fencing token older than
//! the newest that it has seen. The register also logs, in order, the events of the contenders (the
//! processes that compete for the lease), and pauses some of the lease holders.
//!
//! The register logs an event before it responds. If one contender's report completes before
//! another contender sends a request, the report therefore comes first in the log.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};

use crate::experiments::workloads::stage::Stage;

/// A logged step of one process that competes for the lease, such as acquiring it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaseEvent {
    /// The number of the competing process that the event is about.
    pub(super) holder: u32,
    /// The kind of the event.
    pub(super) kind: LeaseEventKind,
}

/// An event in the history of a contender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseEventKind {
    /// The contender is about to request the lease.
    Requested,
    /// The contender acquired the lease.
    Acquired { token: u64 },
    /// The contender was paused for longer than the lease's TTL.
    Paused { token: u64 },
    /// The contender tried to access the register with its fencing token, and the register accepted
    /// or rejected the access.
    Acted { token: u64, accepted: bool },
    /// The contender is done and about to release the lease. `kept` is `true` if, according to its
    /// own clock, it held the lease the entire time.
    Done { token: u64, kept: bool },
}

/// The test resource that the lease protects: a server that checks fencing tokens, logs the events
/// of the competing processes, and pauses some lease holders.
pub(super) struct FencedRegister {
    stage: Stage,
    ttl_ms: u64,
    pause_one_in: u64,
    state: Mutex<RegisterState>,
}

struct RegisterState {
    rng: SmallRng,
    events: Vec<LeaseEvent>,
    acquired: u64,
    newest_token: u64,
}

/// The point at which a lease holder's process is paused with SIGSTOP, so that its lease expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum PausePoint {
    #[default]
    Never,
    /// Before the lease holder first accesses the register.
    BeforeActing,
    /// After the lease holder's first access to the register.
    AfterFirstAction,
}

/// The register's state for one connected process that competes for the lease.
#[derive(Default)]
struct ContenderState {
    number: u32,
    pid: Option<Pid>,
    pause_point: PausePoint,
}

impl FencedRegister {
    pub(super) fn new(stage: Stage, ttl_ms: u64, pause_one_in: u64) -> Self {
        let rng = SmallRng::seed_from_u64(stage.seed());
        Self {
            stage,
            ttl_ms,
            pause_one_in,
            state: Mutex::new(RegisterState {
                rng,
                events: Vec::new(),
                acquired: 0,
                newest_token: 0,
            }),
        }
    }

    /// Returns the events logged so far.
    pub(super) fn events(&self) -> Vec<LeaseEvent> {
        self.with_state(|state| state.events.clone())
    }

    fn with_state<T>(&self, access: impl FnOnce(&mut RegisterState) -> T) -> T {
        access(&mut self.state.lock())
    }

    /// Accepts and serves connections from the processes that compete for the lease, until the task
    /// is aborted.
    pub(super) async fn serve(self: Arc<Self>, listener: UnixListener) {
        while let Ok((stream, _)) = listener.accept().await {
            let register = Arc::clone(&self);
            // Ignore connection errors: a contender that has exited needs no response, and its exit
            // status is more informative.
            tokio::spawn(async move { drop(register.serve_connection(stream).await) });
        }
    }

    async fn serve_connection(&self, stream: UnixStream) -> io::Result<()> {
        let mut lines = BufReader::new(stream);
        let mut contender = ContenderState::default();
        let mut request = String::new();
        while lines.read_line(&mut request).await? > 0 {
            let response = self
                .handle_request(&mut contender, request.trim_end())
                .await?;
            lines.write_all(response.as_bytes()).await?;
            request.clear();
        }
        Ok(())
    }

    async fn handle_request(
        &self,
        contender: &mut ContenderState,
        request: &str,
    ) -> io::Result<&'static str> {
        let parts: Vec<&str> = request.split(' ').collect();
        match parts.as_slice() {
            ["hello", number, pid] => {
                contender.number = number.parse().map_err(io::Error::other)?;
                let pid = pid.parse().map_err(io::Error::other)?;
                contender.pid = Pid::from_raw(pid);
                Ok("ok\n")
            }
            ["ask"] => Ok(self.on_request(contender)),
            ["held", token] => {
                let token = token.parse().map_err(io::Error::other)?;
                contender.pause_point = self.on_acquired(contender, token);
                self.pause_if_chosen(contender, PausePoint::BeforeActing, token)
                    .await?;
                Ok("ok\n")
            }
            ["act", token] => {
                let token = token.parse().map_err(io::Error::other)?;
                let accepted = self.on_action(contender, token);
                self.pause_if_chosen(contender, PausePoint::AfterFirstAction, token)
                    .await?;
                Ok(if accepted { "ok\n" } else { "stale\n" })
            }
            ["done", token, status] => {
                let token = token.parse().map_err(io::Error::other)?;
                let kept = *status == "kept";
                self.log_event(contender, LeaseEventKind::Done { token, kept });
                Ok("ok\n")
            }
            _ => Err(io::Error::other(format!(
                "invalid request from a client process of the lock test: {request:?}"
            ))),
        }
    }

    fn log_event(&self, contender: &ContenderState, kind: LeaseEventKind) {
        let holder = contender.number;
        self.with_state(|state| state.events.push(LeaseEvent { holder, kind }));
    }

    fn on_request(&self, contender: &ContenderState) -> &'static str {
        if self.stage.is_stopped() {
            return "stop\n";
        }
        self.log_event(contender, LeaseEventKind::Requested);
        "go\n"
    }

    /// Logs that `contender` acquired the lease, and decides whether and when to pause it.
    fn on_acquired(&self, contender: &ContenderState, token: u64) -> PausePoint {
        // The wait for the lease is no latency of the store.
        self.stage
            .record(self.stage.home, true, self.stage.session.now_ns(), None);

        let holder = contender.number;
        self.with_state(|state| {
            let kind = LeaseEventKind::Acquired { token };
            state.events.push(LeaseEvent { holder, kind });
            state.acquired = state.acquired.saturating_add(1);
            let chosen = state.acquired.checked_rem(self.pause_one_in) == Some(0);
            match (chosen, state.rng.random_bool(0.5)) {
                (false, _) => PausePoint::Never,
                (true, false) => PausePoint::BeforeActing,
                (true, true) => PausePoint::AfterFirstAction,
            }
        })
    }

    /// Logs an access to the register, and returns whether it passes the fencing check: `token`
    /// must not be older than the newest token seen.
    fn on_action(&self, contender: &ContenderState, token: u64) -> bool {
        let holder = contender.number;
        self.with_state(|state| {
            let accepted = token >= state.newest_token;
            state.newest_token = state.newest_token.max(token);
            let kind = LeaseEventKind::Acted { token, accepted };
            state.events.push(LeaseEvent { holder, kind });
            accepted
        })
    }

    /// Pauses the contender's process for longer than the lease's TTL, if `point` is the point that
    /// was chosen for its pause.
    async fn pause_if_chosen(
        &self,
        contender: &mut ContenderState,
        point: PausePoint,
        token: u64,
    ) -> io::Result<()> {
        let Some(pid) = contender.pid.filter(|_| contender.pause_point == point) else {
            return Ok(());
        };
        contender.pause_point = PausePoint::Never;
        let extra_ms = self.with_state(|state| state.rng.random_range(0..=self.ttl_ms));
        let pause_ms = self.ttl_ms.saturating_mul(3) / 2;
        kill_process(pid, Signal::STOP)?;
        self.log_event(contender, LeaseEventKind::Paused { token });
        tokio::time::sleep(Duration::from_millis(pause_ms.saturating_add(extra_ms))).await;
        kill_process(pid, Signal::CONT)?;
        Ok(())
    }
}
