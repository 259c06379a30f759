//! What a backup of Meridian is: entries as bytes, the manifest that names them, layers put together, and what a prune may delete.
//!
//! ```text
//! meridian-backup                       the format number; a place without it is no place of backups
//! backups/ID/running.json               written first: what this backup builds on; removed at the end
//! backups/ID/KEYSPACE/SHARD-LAYER-PART  objects: entries sorted by key
//! backups/ID/manifest.json              written last: it makes the backup valid
//! ```
//!
//! **What this is not.** It asks no cluster, opens no file and knows no clock: `kv` does that, and simulations do.
//!
//! **Invariants.**
//! * A manifest names every object that its backup needs, those of earlier backups too, each with its length and checksum.
//! * Of several layers the newest that names a key says what it holds; one without versions says that the key holds nothing.
//! * What a manifest that stays names is not deleted, nor what a backup that runs builds on.
//!
//! **What to read.** `manifest`, then `object` (bytes), `merge` (layers), `contents` (what may be deleted).

mod contents;
mod id;
mod manifest;
mod merge;
mod object;
pub mod paths;
mod settings;
mod shown;
mod tally;

pub use contents::{ABANDONED_AFTER_MS, Contents, Running};
pub use id::{Id, NotAnId};
pub use manifest::{
    FORMAT, FORMAT_WITH_MAPS, Keyspace, LAYERS_MAX, Layer, Manifest, Missing, Object, Place, Shard,
};
pub use merge::{Merge, Step};
pub use object::{Frames, Packed, Packer};
pub use settings::Settings;
pub use shown::newest;
pub use tally::{Counts, Digest, Tally};

/// What is read of a backup is not what was written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// Written by a later release.
    #[error(
        "the backup has format version {0}, but this release supports versions up to {FORMAT_WITH_MAPS}; use a newer kv"
    )]
    Format(u32),
    /// Bytes were lost, added or changed.
    #[error(
        "the file is damaged: its bytes do not match the size and checksum in the backup's manifest"
    )]
    Checksum,
    /// The bytes are as written and make no sense.
    #[error("the file is damaged: {0}")]
    Senseless(String),
}
