//! Merges the stored layers of a shard that has reached `LAYERS_MAX`, so that the next backup is
//! incremental too. It reads only from the destination, and changes no earlier backup.

use indicatif::ProgressBar;
use meridian_backup::ShardManifest;

use super::layer_writer::LayerWriter;
use crate::backup::dest::BackupDestination;
use crate::backup::shard_reader::ShardReader;
use crate::exit::Failure;

/// An incremental copy adds one layer of deleted keys and one of changed keys.
pub(super) const LAYERS_PER_INCREMENT: usize = 2;

/// Returns a base with the same content as `base` that has room for an increment. A merged layer is
/// written under `path_prefix`.
pub(super) async fn make_room(
    dest: &BackupDestination,
    mut base: ShardManifest,
    path_prefix: String,
) -> Result<ShardManifest, Failure> {
    let Some(first) = base.first_layer_to_merge(LAYERS_PER_INCREMENT) else {
        return Ok(base);
    };
    let bar = ProgressBar::hidden();
    let (mut reader, mut writer) = (
        ShardReader::from_layer(dest, &base, first),
        LayerWriter::new(dest, &bar, path_prefix),
    );
    while let Some(entry) = reader.next().await? {
        writer.add(vec![entry]).await?;
    }
    base.layers.truncate(first);
    base.layers.extend(writer.finish().await?.0);
    Ok(base)
}
