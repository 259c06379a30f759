//! The known damage to this node's store and the state of its rebuild, shared with the services.

use std::path::Path;

use meridian_core::scrub::rebuild_policy::RebuildCause;
use meridian_proto::admin::v1 as pb;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::rebuild_files::{RebuildFiles, StoreDamage};

#[derive(Debug, Default)]
struct RebuildProgress {
    damage: Option<StoreDamage>,
    is_requested: bool,
    is_refilling: bool,
    obstacle: String,
}

/// The damage that calls for a rebuild of this node, and the progress of that rebuild.
#[derive(Debug)]
pub struct RebuildState {
    pub(crate) files: RebuildFiles,
    progress: Mutex<RebuildProgress>,
    /// Signals that the process must restart to continue the rebuild.
    pub restart: Notify,
}

impl RebuildState {
    /// Reads what earlier runs of the process have recorded in `data_dir`.
    pub fn load(data_dir: &Path) -> Self {
        let files = RebuildFiles::new(data_dir);
        let progress = RebuildProgress {
            damage: files.damage(),
            is_refilling: files.is_refilling(),
            ..RebuildProgress::default()
        };
        Self {
            files,
            progress: Mutex::new(progress),
            restart: Notify::new(),
        }
    }

    /// Records damage that only a rebuild can repair. Returns whether a restart will find it recorded.
    pub fn record_damage(&self, detail: &str, is_fatal: bool) -> bool {
        let mut progress = self.progress.lock();
        if progress
            .damage
            .as_ref()
            .is_some_and(|known| known.is_fatal >= is_fatal)
        {
            return true;
        }
        tracing::error!(
            detail,
            is_fatal,
            "the store is damaged; kv status shows whether the node can be rebuilt"
        );
        let damage = progress.damage.insert(StoreDamage {
            detail: detail.to_owned(),
            is_fatal,
        });
        let saved = self.files.save_damage(damage);
        saved
            .inspect_err(
                |error| tracing::error!(%error, "cannot record the damage in the data directory"),
            )
            .is_ok()
    }

    pub(crate) fn has_damage(&self) -> bool {
        self.progress.lock().damage.is_some()
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.progress.lock().is_requested
    }

    /// Records that a rebuild has been requested or granted. The node then leads no groups.
    pub(crate) fn request(&self) {
        self.progress.lock().is_requested = true;
    }

    /// Returns the reason for a rebuild, if there is one.
    pub(crate) fn cause(&self, has_damaged_values: bool) -> Option<RebuildCause> {
        let progress = self.progress.lock();
        match &progress.damage {
            _ if progress.is_requested => Some(RebuildCause::Operator),
            Some(damage) if damage.is_fatal => Some(RebuildCause::FatalDamage),
            Some(_) => Some(RebuildCause::Damage),
            None => has_damaged_values.then_some(RebuildCause::Damage),
        }
    }

    /// Records why the rebuild cannot proceed, and logs each new reason.
    pub(crate) fn set_obstacle(&self, obstacle: String) {
        let mut progress = self.progress.lock();
        if !obstacle.is_empty() && progress.obstacle != obstacle {
            tracing::warn!("this node cannot be rebuilt now: {obstacle}");
        }
        progress.obstacle = obstacle;
    }

    pub(crate) fn is_refilling(&self) -> bool {
        self.progress.lock().is_refilling
    }

    pub(crate) fn end_refill(&self) {
        self.progress.lock().is_refilling = false;
    }

    /// Adds the damage and the state of the rebuild to the scrub's status.
    pub(crate) fn complete_status(&self, status: pb::ScrubStatus) -> pb::ScrubStatus {
        let progress = self.progress.lock();
        pb::ScrubStatus {
            store_damage: progress
                .damage
                .as_ref()
                .map(|damage| damage.detail.clone())
                .unwrap_or_default(),
            rebuilding: status.rebuilding || progress.is_requested || progress.is_refilling,
            rebuild_obstacle: progress.obstacle.clone(),
            ..status
        }
    }
}
