//! The `kv restore` command, which restores keyspaces from a backup, either next to existing
//! keyspaces or into a new cluster.
//!
//! ```text
//! RestoreBegin: create a hidden keyspace
//!   -> send versions until every zone has them and the digest matches
//!   -> RestoreEnd: publish the keyspace under its name
//! ```

mod choice;
mod fill;
mod grants;
mod lane;
mod parts;
mod plans;
mod policy;
mod receiver;
mod site;
mod told;

use std::time::Instant;

use self::fill::Restored;
pub(super) use self::fill::{Ends, Filled, fill, found};
use self::grants::Grants;
pub(super) use self::plans::Plan;
pub(super) use self::policy::{of_several, settled};
pub(super) use self::site::Site;
use super::dest::Dest;
use crate::app::App;
use crate::args::RestoreArgs;
use crate::commands::keyspace::wait_until_known;
use crate::commands::signals::Signals;
use crate::exit::{Done, Failure, Outcome};

pub(crate) async fn run(app: &mut App<'_>, args: RestoreArgs) -> Outcome {
    let begun_at = Instant::now();
    let mut signals = Signals::listen()?;
    let dest = Dest::to_read(&args.dest.place).await?;
    let manifest = plans::backup(app.out, &dest, &args).await?;
    let site = Site::learn(app).await?;
    let plans = plans::of(&args, &manifest, &site)?;
    for plan in &plans {
        plans::refuse_taken(app, &site.cluster, &plan.name, args.all).await?;
    }
    let ends = if args.keep_expired {
        Ends::Lifted
    } else {
        Ends::Heeded
    };
    let bar = super::progress_bar(app.out);
    let mut begun = Vec::new();
    let filled = tokio::select! {
        filled = fill(&dest, &site, &bar, &plans, ends, &mut begun) => filled,
        signal = signals.next() => Err(Failure::signalled(signal)),
    };
    bar.finish_and_clear();
    let served = match filled {
        Ok(restored) => Box::pin(serve(app, &site, &restored, args.all))
            .await
            .map(|keeps_grants| (restored, keeps_grants)),
        Err(failure) => Err(failure),
    };
    let (restored, keeps_grants) = match served {
        Ok(served) => served,
        Err(failure) => {
            for keyspace in begun {
                site.give_up(app, keyspace).await;
            }
            return Err(failure);
        }
    };
    told::tell(app, &manifest, &restored, begun_at.elapsed())?;
    if !keeps_grants {
        return Err(Failure::some_failed());
    }
    if told::without(app, &plans) {
        return Err(Failure::incomplete());
    }
    Ok(Done::AsAsked)
}

/// Publishes the loaded keyspaces under their names. Keyspaces that were published stay available
/// even if a later one fails.
///
/// Returns whether all grants on the replaced keyspaces were preserved.
async fn serve(
    app: &mut App<'_>,
    site: &Site,
    restored: &[Restored<'_>],
    replaces_empty: bool,
) -> Result<bool, Failure> {
    let mut keeps_grants = true;
    for (place, one) in restored.iter().enumerate() {
        match Box::pin(serve_one(app, site, one, replaces_empty)).await {
            Ok(keeps) => keeps_grants &= keeps,
            Err(failure) => {
                let names = restored.iter().take(place).map(|one| one.name.as_str());
                let names: Vec<&str> = names.collect();
                if !names.is_empty() {
                    app.out.note(&format!(
                        "these keyspaces were restored before the error and are available: {}",
                        names.join(", ")
                    ));
                }
                return Err(failure);
            }
        }
    }
    Ok(keeps_grants)
}

async fn serve_one(
    app: &mut App<'_>,
    site: &Site,
    one: &Restored<'_>,
    replaces_empty: bool,
) -> Result<bool, Failure> {
    let grants = Grants::on(site, &one.name).await?;
    if site.cluster.keyspace(&one.name).is_some() {
        // Check again, because a client may have written to the keyspace during the restore.
        plans::refuse_taken(app, &site.cluster, &one.name, replaces_empty).await?;
        site.delete(&one.name).await?;
    }
    if let Err(error) = Box::pin(site.end(one)).await {
        grants.tell_lost(app);
        return Err(error.into());
    }
    let keeps = grants.give_again(app, site).await;
    wait_until_known(app, &site.client.admin(), &one.name).await;
    Ok(keeps)
}
