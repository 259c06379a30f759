//! Properties of a command that its caller needs before running it, such as its use of standard
//! input and signals.

use std::path::Path;

use super::{ClusterCommand, ExportArgs, RangeArgs};

impl ClusterCommand {
    /// Returns whether the command's requests wait for the user's rate limit. Those that make only one report it
    /// instead, and an import by puts has its own flow control.
    pub(crate) const fn waits_for_rate_limit(&self) -> bool {
        let is_single = matches!(
            self,
            Self::Put(_) | Self::Get(_) | Self::Ttl(_) | Self::Expire(_) | Self::Counter(_)
        ) || matches!(self, Self::Delete(delete) if delete.key.is_some());
        !is_single && !matches!(self, Self::Import(import) if !import.creation.create)
    }

    /// Returns whether the command consumes standard input.
    pub(crate) fn reads_stdin(&self) -> bool {
        let is_stdin = |file: &Path| file == Path::new("-");
        if let Self::Put(put) = self {
            return put.value.as_deref().is_some_and(|value| value == "-");
        }
        if let Self::Import(import) = self {
            return is_stdin(&import.file);
        }
        matches!(self, Self::Txn(txn) if txn.file.as_deref().is_none_or(is_stdin))
    }

    /// Returns whether the command handles signals itself, because it must clean up before it
    /// exits.
    pub(crate) fn handles_signals(&self) -> bool {
        matches!(
            self,
            Self::Lock(_) | Self::Watch(_) | Self::Backup(_) | Self::Kubernetes(_)
        ) || matches!(self, Self::Restore(restore) if restore.into.is_none())
            || matches!(self, Self::Import(import) if import.creation.create)
    }

    /// Returns whether the command is an import or export. If interrupted, these commands save
    /// their progress so that the next run can resume.
    pub(crate) fn is_transfer(&self) -> bool {
        matches!(self, Self::Import(_) | Self::Export(_))
    }

    /// Returns whether the command's only effect is its output, so that it can stop as soon as the
    /// reader closes the pipe.
    pub(crate) fn only_prints(&self) -> bool {
        let is_stdout = |export: &ExportArgs| export.file == Path::new("-");
        matches!(
            self,
            Self::Scan(_) | Self::Query(_) | Self::Conflicts(_) | Self::Top(_)
        ) || matches!(self, Self::Export(export) if is_stdout(export))
    }

    /// Returns the key range that the command reads, if it reads one.
    pub(crate) fn range(&self) -> Option<&RangeArgs> {
        if let Self::Scan(scan) = self {
            return Some(&scan.range);
        }
        if let Self::Count(range) = self {
            return Some(range);
        }
        if let Self::Conflicts(conflicts) = self {
            return Some(&conflicts.range);
        }
        if let Self::Export(export) = self {
            return Some(&export.range);
        }
        None
    }
}
