//! The keyspaces of a backup, one after the other.
//!
//! Invariant: one that cannot be read keeps none of the others out, and is named.

use meridian_backup::{Keyspace, Missing};
use meridian_client::proto::admin::v1 as wire;

use super::base;
use super::keyspace::Making;
use crate::app::App;
use crate::exit::Failure;
use crate::human;

/// What a backup has, and what it was to have.
#[derive(Default)]
pub(super) struct Made {
    pub(super) keyspaces: Vec<Keyspace>,
    pub(super) missing: Vec<Missing>,
}

/// Copies all that can be read. Fails where that is nothing.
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
        // A place that takes nothing any more is asked once, not for each keyspace.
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

/// Somebody else may delete files there.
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
