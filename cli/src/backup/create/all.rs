//! Copies the keyspaces of a backup sequentially.
//!
//! Invariant: a keyspace that cannot be read does not prevent the backup of the others, and is
//! reported as missing.

use meridian_backup::{Keyspace, Missing};
use meridian_client::proto::admin::v1 as wire;

use super::base;
use super::keyspace::Making;
use crate::app::App;
use crate::exit::Failure;
use crate::human;

/// The keyspaces that were copied, and those that were requested but could not be copied.
#[derive(Default)]
pub(super) struct Made {
    pub(super) keyspaces: Vec<Keyspace>,
    pub(super) missing: Vec<Missing>,
}

/// Copies every keyspace that can be read. Fails if none can be read.
pub(super) async fn make(
    app: &mut App<'_>,
    making: &Making<'_>,
    keyspaces: &[wire::Keyspace],
) -> Result<Made, Failure> {
    let mut made = Made::default();
    let mut first = None;
    for keyspace in keyspaces {
        let failure = match Box::pin(making.copy(app, keyspace)).await {
            Ok(copied) => {
                made.keyspaces.push(copied);
                continue;
            }
            Err(failure) => failure,
        };
        // If the destination has stopped accepting writes, fail now instead of once per keyspace.
        making.begun.say_again(making.dest).await?;
        made.missing.push(Missing {
            name: keyspace.name.clone(),
            why: human::reason(&failure),
        });
        first.get_or_insert(failure);
    }
    match first {
        Some(failure) if made.keyspaces.is_empty() => return Err(failure),
        Some(_) | None => {}
    }
    for Missing { name, why } in &made.missing {
        app.out
            .note(&format!("keyspace {name} could not be backed up: {why}"));
    }
    check_is_there(making, &made.keyspaces).await?;
    Ok(made)
}

/// Checks that all objects of `keyspaces` still exist, because another program may delete files
/// from the destination.
async fn check_is_there(making: &Making<'_>, keyspaces: &[Keyspace]) -> Result<(), Failure> {
    let listed = making.dest.list().await?;
    let mut keyspaces = keyspaces.iter();
    let Some(lacking) = keyspaces.find(|one| !base::is_there(one, &listed)) else {
        return Ok(());
    };
    Err(Failure::other(format!(
        "{}: backup files of keyspace {} were deleted while this backup was running; run the command again with --full",
        making.dest.name(),
        lacking.name
    )))
}
