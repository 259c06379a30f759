//! Command outcomes and the exit codes that report them to scripts.

use std::io;

use meridian_client::{Effect, Error, ErrorKind, OpId};
use rustix::process::Signal;

/// Exit code for an invalid command line.
pub(crate) const USAGE: u8 = 2;
const OTHER: u8 = 1;
const NOT_FOUND: u8 = 3;
const CONFLICT: u8 = 4;
pub(crate) const UNAVAILABLE: u8 = 5;
const OUTCOME_UNKNOWN: u8 = 6;
const DENIED: u8 = 7;
/// A process that is terminated by a signal exits with this value plus the signal number.
pub(crate) const SIGNALLED: i32 = 128;

/// The result of a command that ran to completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommandStatus {
    /// The command succeeded.
    Success,
    /// The key does not exist.
    NotFound,
    /// The key has several siblings, or transactions are torn.
    Conflict,
}

impl CommandStatus {
    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Success => 0,
            Self::NotFound => NOT_FOUND,
            Self::Conflict => CONFLICT,
        }
    }
}

/// The reason why a command failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The command line is invalid.
    Usage(String),
    /// The cluster rejected the request or did not respond.
    Client(Error),
    /// The cluster was unreachable or rejected the request, and `advice` suggests a remedy.
    WithAdvice { error: Error, advice: String },
    /// Writing the output failed. A broken pipe is not reported and exits with 0.
    Output(io::Error),
    /// Any other failure, with its message.
    Other(String),
    /// The failure has already been reported, so only its exit code remains.
    Reported(u8),
}

impl Failure {
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::Usage(message.into())
    }

    pub(crate) fn other(message: impl Into<String>) -> Self {
        Self::Other(message.into())
    }

    /// Returns the failure for a command in which some operations failed. Each has already been
    /// reported.
    pub(crate) const fn some_failed() -> Self {
        Self::Reported(OTHER)
    }

    /// Returns the failure for a command to which some required nodes or zones did not respond.
    /// Each has already been reported.
    pub(crate) const fn incomplete() -> Self {
        Self::Reported(UNAVAILABLE)
    }

    /// Returns the failure for `kv lock` when it lost the lock and killed the command that it was
    /// running. That command's effects are unknown. The loss has already been reported.
    pub(crate) const fn lock_lost() -> Self {
        Self::Reported(OUTCOME_UNKNOWN)
    }

    /// Returns the failure for a permission check that was denied. The denial has already been
    /// reported.
    pub(crate) const fn denied() -> Self {
        Self::Reported(DENIED)
    }

    /// Records that the command had already changed the cluster as `done` describes, so that the
    /// failure does not report no effect.
    pub(crate) fn after_change(self, done: &str) -> Self {
        self.map_error(|error| error.after_change(done))
    }

    /// Records that an earlier command with `op_id` may have taken effect.
    pub(crate) fn for_retry_of(self, op_id: Option<OpId>) -> Self {
        self.map_error(|error| error.for_retry_of(op_id))
    }

    fn map_error(self, change: impl FnOnce(Error) -> Error) -> Self {
        match self {
            Self::Client(error) => Self::Client(change(error)),
            Self::WithAdvice { error, advice } => Self::WithAdvice {
                error: change(error),
                advice,
            },
            Self::Usage(_) | Self::Output(_) | Self::Other(_) | Self::Reported(_) => self,
        }
    }

    /// Returns whether the only problem is that the reader of the output closed the pipe. The
    /// command itself did not fail.
    pub(crate) fn is_broken_pipe(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }

    /// Returns the failure for termination by `signal`. As in a shell, the exit code is 128 plus
    /// the signal number.
    pub(crate) fn signalled(signal: Signal) -> Self {
        let code = u8::try_from(SIGNALLED + signal.as_raw());
        Self::Reported(code.unwrap_or(u8::MAX))
    }

    pub(crate) fn code(&self) -> u8 {
        match self {
            Self::Usage(_) => USAGE,
            Self::Client(error) | Self::WithAdvice { error, .. } => exit_code_for(error),
            Self::Output(_) if self.is_broken_pipe() => 0,
            Self::Output(_) | Self::Other(_) => OTHER,
            Self::Reported(code) => *code,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Client(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Output(error)
    }
}

/// The result of running a command.
pub(crate) type CommandResult = Result<CommandStatus, Failure>;

fn exit_code_for(error: &Error) -> u8 {
    if error.reason() == "COMPACTED" {
        // This is not a usage error: the command was valid, but the requested history has been
        // compacted.
        return OTHER;
    }

    // A script repeats the command after exit code 6, which never gets past a permanent rejection.
    let is_transient = error.is_retryable()
        || matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Exhausted);
    let effect = if error.is_rejected_retry() && !is_transient {
        Effect::None
    } else {
        error.effect()
    };
    match (effect, error.kind()) {
        (Effect::Applied | Effect::Unknown, _) => OUTCOME_UNKNOWN,
        (Effect::None, ErrorKind::InvalidArgument) => USAGE,
        (Effect::None, ErrorKind::ConditionNotMet) => CONFLICT,
        (Effect::None, ErrorKind::Unavailable | ErrorKind::Exhausted) => UNAVAILABLE,
        (Effect::None, ErrorKind::Refused) => DENIED,
        (
            Effect::None,
            ErrorKind::NotFound
            | ErrorKind::AlreadyExists
            | ErrorKind::Corruption
            | ErrorKind::Internal,
        ) => OTHER,
    }
}

#[cfg(test)]
mod tests {
    use meridian_client::proto::kv::v1 as wire;

    use super::*;

    /// Returns the exit code for an error with the `google.rpc.Code` value `grpc`. `effect` states
    /// whether the failed operation was applied.
    fn code(grpc: i32, effect: wire::Effect) -> u8 {
        let error = wire::Error {
            code: grpc,
            effect: effect.into(),
            ..wire::Error::default()
        };
        Failure::from(Error::from(error)).code()
    }

    #[test]
    fn exit_code_of_an_error_without_effect_depends_on_its_kind() {
        let none = wire::Effect::None;
        assert_eq!(code(3, none), 2, "invalid argument");
        assert_eq!(code(5, none), 1, "unknown keyspace");
        assert_eq!(code(10, none), 4, "condition not met");
        assert_eq!(code(14, none), 5, "no quorum");
        assert_eq!(code(4, none), 5, "a read that ran out of time");
        assert_eq!(code(8, none), 5, "overloaded");
        assert_eq!(code(9, none), 7, "level not offered");
        assert_eq!(code(7, none), 7, "permission denied");
        assert_eq!(code(15, none), 1, "corruption");
    }

    #[test]
    fn unknown_or_partial_outcome_always_exits_with_6() {
        for grpc in [4, 13, 14] {
            assert_eq!(code(grpc, wire::Effect::Unknown), 6);
            assert_eq!(code(grpc, wire::Effect::Applied), 6);
        }
    }

    #[test]
    fn retry_exits_with_6_unless_its_rejection_is_permanent() {
        let retry = |reason: &str, code| {
            let error = Error::from(wire::Error {
                reason: reason.to_owned(),
                code,
                effect: wire::Effect::None.into(),
                ..wire::Error::default()
            });
            let error = error.for_retry_of(Some(OpId::fresh(1)));
            (error.effect(), Failure::from(error).code())
        };
        assert_eq!(retry("PERMISSION_DENIED", 7), (Effect::Unknown, 7));
        assert_eq!(retry("KEYSPACE_NOT_FOUND", 5), (Effect::Unknown, 1));
        assert_eq!(retry("NO_QUORUM", 14), (Effect::Unknown, 6));
        assert_eq!(retry("RATE_LIMITED", 8), (Effect::Unknown, 6));
    }

    #[test]
    fn not_found_and_conflict_have_their_own_exit_codes() {
        assert_eq!(CommandStatus::NotFound.code(), 3);
        assert_eq!(CommandStatus::Conflict.code(), 4);
    }

    #[test]
    fn broken_pipe_exits_with_0() {
        let broken_pipe = io::Error::from(io::ErrorKind::BrokenPipe);
        assert_eq!(Failure::from(broken_pipe).code(), 0);
    }
}
