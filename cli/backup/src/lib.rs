//! Meridian's backup format: the data files, the manifest that lists them, the merging of full and
//! incremental backups, and the rules for pruning.
//!
//! The backup of a shard is a stack of *layers*: a full copy, followed by the changes that
//! incremental backups add. A layer has one *entry* per key, and is stored in data files called
//! *objects*. A backup destination has this layout:
//!
//! ```text
//! meridian-backup                       format version; required in every backup destination
//! backups/ID/running.json               written first, removed at the end; lists the base backups
//! backups/ID/KEYSPACE/SHARD-LAYER-PART  objects: entries sorted by key
//! backups/ID/manifest.json              written last; makes the backup valid
//! ```
//!
//! This crate does not contact a cluster, open files or read a clock. Its callers, `kv` and the
//! simulations, do that.
//!
//! Invariants:
//! * A manifest lists every object that its backup needs, with length and checksum. This includes
//!   objects written by earlier backups.
//! * If several layers contain a key, the newest of them determines the key's state. An entry
//!   without versions means that the key does not exist.
//! * A prune never deletes an object that a retained manifest lists, or a backup that a running
//!   backup builds on.
//! * Each key that a manifest records decrypts every object that it lists.
//!
//! Start with `manifest`, then read `object` (encoding), `merge` (layers) and `inventory`
//! (pruning).

mod id;
mod inventory;
mod keyspace_settings;
mod last_writer_wins;
mod manifest;
mod member_fields;
mod merge;
mod object;
pub mod paths;
mod source_cluster;
mod stats;

pub use id::{BackupId, InvalidBackupId};
pub use inventory::{ABANDONED_AFTER_MS, BackupInventory, RunningMarker};
pub use keyspace_settings::Settings;
pub use last_writer_wins::lww_winners;
pub use manifest::{
    BackupLayer, FORMAT, FORMAT_ENCRYPTED_DESTINATION, FORMAT_WITH_MAPS, KeyspaceManifest,
    LAYERS_MAX, LogPosition, Manifest, MissingKeyspace, ObjectRef, STRICT_ZONES, ShardManifest,
    key_fingerprint,
};
pub use member_fields::{
    is_reserved_field, is_reserved_key, member_field, visible_fields, visible_members,
};
pub use merge::{LayerMerger, MergeStep};
pub use object::{EncodedObject, FrameReader, ObjectEncoder};
pub use source_cluster::SourceCluster;
pub use stats::{ContentDigest, EntryCounts, EntryStats};

/// The reason why a backup file cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The backup was written by a later release, in this format version.
    #[error(
        "the backup has format version {0}, but this release supports versions up to {FORMAT_WITH_MAPS}; use a newer kv"
    )]
    UnsupportedFormat(u32),
    /// The file's length or checksum differs from the manifest: bytes were lost, added or changed.
    #[error(
        "the file is damaged: its bytes do not match the size and checksum in the backup's manifest"
    )]
    ChecksumMismatch,
    /// The file's content is invalid, although no checksum mismatch was found.
    #[error("the file is damaged: {0}")]
    Malformed(String),
    /// The file of an encrypted backup cannot be decrypted.
    #[error("the file is damaged and cannot be decrypted: {0}")]
    Undecryptable(String),
    /// The file of an encrypted backup was not encrypted for any of the given keys.
    #[error("the file was encrypted with a key that is not in the key file")]
    OtherKey,
}
