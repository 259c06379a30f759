//! Handles SIGINT and SIGTERM, so that an interrupted experiment can shut down cleanly by dropping
//! everything that it started.

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives the SIGINT and SIGTERM signals that arrive after its creation.
#[derive(Debug)]
pub struct ShutdownSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl ShutdownSignals {
    /// Installs the signal handlers. Must be called inside a Tokio runtime.
    pub fn new() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// Waits until the process receives SIGINT or SIGTERM.
    pub async fn recv(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
