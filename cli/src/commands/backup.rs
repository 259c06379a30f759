//! Dispatches `kv backup` and `kv restore` to their implementations.

use super::confirm;
use crate::app::App;
use crate::args::{BackupCommand, RestoreArgs};
use crate::exit::CommandResult;
use crate::{backup, transfer};

pub(crate) async fn restore(app: &mut App<'_>, args: RestoreArgs) -> CommandResult {
    match args.into.clone() {
        Some(keyspace) => Box::pin(transfer::restore_prefix(app, keyspace, args)).await,
        None => Box::pin(backup::restore(app, args)).await,
    }
}

pub(crate) async fn run(app: &mut App<'_>, command: BackupCommand) -> CommandResult {
    match command {
        BackupCommand::Create(args) => Box::pin(backup::create(app, args)).await,
        BackupCommand::List(args) => backup::list(app, args).await,
        BackupCommand::Show(args) => backup::show(app, args).await,
        BackupCommand::Verify(args) => backup::verify(app, args).await,
        BackupCommand::Prune(args) => {
            if let Some(cluster) = &args.delete_cluster
                && confirm::should_prompt(app, args.confirm)
            {
                let location = &args.dest.place;
                let warning =
                    format!("This deletes all backups of cluster {cluster} in {location}");
                confirm::prompt(app, &warning).await?;
            }
            Box::pin(backup::prune(app, args)).await
        }
        BackupCommand::Keygen { file, post_quantum } => backup::keygen(app, &file, post_quantum),
        BackupCommand::Rehearse(args) => Box::pin(backup::rehearse(app, args)).await,
    }
}
