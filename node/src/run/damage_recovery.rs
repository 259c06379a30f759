//! Decides how the process continues after its store has turned out to be damaged: it restarts without
//! compactions, restarts to be rebuilt, or exits.

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use meridian_node_server::config::{NodeConfig, ValidatedClusterFile};
use meridian_node_server::connections::tls::NodeTls;
use meridian_node_server::rebuild;
use meridian_node_server::status::rebuild_files::RebuildFiles;
use meridian_storage::{Engine, StorageError};

use super::RunError;

/// The action of the process after the node has stopped without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AfterStop {
    Exit,
    Restart,
}

/// Continues a rebuild that is in progress, and adapts the configuration to the state of the store.
pub(super) fn prepare(mut config: NodeConfig) -> Result<NodeConfig, RunError> {
    let failed = |detail: String| RunError::System {
        action: "continue the rebuild of the store",
        detail,
    };
    let files = RebuildFiles::new(&config.data);
    if let Some(path) = files.resume().map_err(|error| failed(error.to_string()))? {
        // With its own cluster file, an empty node could miss all current members or bootstrap a new cluster.
        let members =
            ValidatedClusterFile::read(&path).map_err(|error| failed(error.to_string()))?;
        let own = members
            .node_named(&config.node.name)
            .map_err(|error| failed(error.to_string()))?;
        (config.node.zone, config.zone_name) = (own.zone, members.zone_name(own.zone).to_owned());
        (config.cluster, config.joins) = (members.seed, true);
    }
    config.store.compactions = files.damage().is_none();
    Ok(config)
}

/// Describes the checksum error that the engine has found, if any. An unknown record format is not damage.
pub(super) fn find_damage(engine: &dyn Engine) -> Option<String> {
    let value = || Some(engine.damaged_records().ok()?.first()?.error.to_string());
    engine.table_damage().or_else(value)
}

/// Handles a store that cannot be opened.
pub(super) async fn after_open_failure(
    config: &NodeConfig,
    tls: &NodeTls,
    error: StorageError,
) -> Result<AfterStop, RunError> {
    match error {
        StorageError::Corruption { .. } | StorageError::DamagedJournal { .. } => {
            rebuild_offline(config, tls, error.into()).await
        }
        StorageError::Io { .. }
        | StorageError::MissingValueFiles { .. }
        | StorageError::Torn { .. }
        | StorageError::DiskFull { .. }
        | StorageError::Poisoned
        | StorageError::Locked { .. }
        | StorageError::Format { .. } => Err(error.into()),
    }
}

/// Requests a rebuild from the other nodes. Returns `error` if they do not grant it.
pub(super) async fn rebuild_offline(
    config: &NodeConfig,
    tls: &NodeTls,
    error: RunError,
) -> Result<AfterStop, RunError> {
    match rebuild::request_from_peers(config, tls).await {
        Ok(()) => {
            tracing::warn!(%error, "rebuilding this node from its peers");
            Ok(AfterStop::Restart)
        }
        Err(obstacle) => {
            tracing::error!("this node cannot be rebuilt from its peers: {obstacle}");
            Err(error)
        }
    }
}

/// Replaces this process with a new one that has the same id and arguments, so that no supervisor is
/// needed. Returns only if that fails.
pub(super) fn restart_process() -> RunError {
    // The path no longer exists if a package upgrade has replaced the binary.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(program.unwrap_or_else(|| PathBuf::from("/proc/self/exe")));
    let mut args = std::env::args_os();
    command.arg0(args.next().unwrap_or_default()).args(args);
    RunError::System {
        action: "restart the process",
        detail: command.exec().to_string(),
    }
}
