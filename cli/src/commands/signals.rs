//! Handling of termination signals. They interrupt commands that wait, and `kv lock` forwards them
//! to its child command.

use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

/// A listener for SIGINT, SIGTERM, SIGHUP and SIGQUIT.
pub(crate) struct SignalListener {
    /// Bit mask of the signals that were already ignored when `kv` started, as SIGHUP is under
    /// `nohup`.
    ignored: u64,
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
    hang_up: tokio::signal::unix::Signal,
    quit: tokio::signal::unix::Signal,
}

impl SignalListener {
    pub(crate) fn listen() -> std::io::Result<Self> {
        // If `/proc` is not mounted, the mask is unavailable and no signal is ignored.
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        Ok(Self {
            ignored: parse_ignored_mask(&status),
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: signal(SignalKind::hangup())?,
            quit: signal(SignalKind::quit())?,
        })
    }

    /// Waits for the next signal that is not ignored.
    pub(crate) async fn next(&mut self) -> Signal {
        loop {
            let signal = tokio::select! {
                _ = self.interrupt.recv() => Signal::INT,
                _ = self.terminate.recv() => Signal::TERM,
                _ = self.hang_up.recv() => Signal::HUP,
                _ = self.quit.recv() => Signal::QUIT,
            };
            if self.ignored & signal_bit(signal) == 0 {
                return signal;
            }
        }
    }
}

const fn signal_bit(signal: Signal) -> u64 {
    1 << (signal.as_raw() - 1)
}

/// Parses the mask of ignored signals from the contents of `/proc/PID/status`.
fn parse_ignored_mask(status: &str) -> u64 {
    let mut lines = status.lines();
    let mask = lines.find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_signals_are_parsed_from_proc_status() {
        let nohup =
            parse_ignored_mask("Name:\tkv\nSigBlk:\t0000000000000003\nSigIgn:\t0000000000001001\n");
        assert_eq!(nohup & signal_bit(Signal::HUP), 1);
        assert_eq!(
            nohup & (signal_bit(Signal::INT) | signal_bit(Signal::TERM)),
            0
        );
        assert_eq!(parse_ignored_mask(""), 0);
    }
}
