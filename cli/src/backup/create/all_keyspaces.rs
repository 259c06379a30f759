//! Copies the keyspaces of a backup sequentially.
//!
//! Invariant: a keyspace that cannot be read does not prevent the backup of the others, and is
//! reported as missing.

use meridian_backup::{KeyspaceManifest, MissingKeyspace};
use meridian_client::proto::admin::v1 as wire;

use super::keyspace::BackupContext;
use super::start_backup;
use crate::app::App;
use crate::exit::Failure;
use crate::human_format;

/// The keyspaces that were copied, and those that were requested but could not be copied.
#[derive(Default)]
pub(super) struct CopiedKeyspaces {
    pub(super) keyspaces: Vec<KeyspaceManifest>,
    pub(super) missing: Vec<MissingKeyspace>,
}

/// Copies every keyspace that can be read. Fails if none can be read.
pub(super) async fn copy(
    app: &mut App<'_>,
    ctx: &BackupContext<'_>,
    keyspaces: &[wire::Keyspace],
) -> Result<CopiedKeyspaces, Failure> {
    let mut result = CopiedKeyspaces::default();
    let mut first_failure = None;
    for keyspace in keyspaces {
        let failure = match Box::pin(ctx.copy(app, keyspace)).await {
            Ok(copied) => {
                result.keyspaces.push(copied);
                continue;
            }
            Err(failure) => failure,
        };
        // If the destination has stopped accepting writes, fail now instead of once per keyspace.
        ctx.backup.rewrite_marker(ctx.dest).await?;
        result.missing.push(MissingKeyspace {
            name: keyspace.name.clone(),
            why: human_format::failure_reason(&failure),
        });
        first_failure.get_or_insert(failure);
    }
    match first_failure {
        Some(failure) if result.keyspaces.is_empty() => return Err(failure),
        Some(_) | None => {}
    }
    for MissingKeyspace { name, why } in &result.missing {
        app.out
            .note(&format!("keyspace {name} could not be backed up: {why}"));
    }
    check_objects_exist(ctx, &result.keyspaces).await?;
    Ok(result)
}

/// Checks that all backup data files of `keyspaces` still exist, because another program may delete
/// files from the destination.
async fn check_objects_exist(
    ctx: &BackupContext<'_>,
    keyspaces: &[KeyspaceManifest],
) -> Result<(), Failure> {
    let listing = ctx.dest.list().await?;
    let mut keyspaces = keyspaces.iter();
    let Some(incomplete) =
        keyspaces.find(|keyspace| !start_backup::has_all_objects(keyspace, &listing))
    else {
        return Ok(());
    };
    Err(Failure::other(format!(
        "{}: backup files of keyspace {} were deleted while this backup was running; run the command again with --full",
        ctx.dest.name(),
        incomplete.name
    )))
}
