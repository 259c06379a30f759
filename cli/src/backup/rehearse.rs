//! The `kv backup rehearse` command, which tests a restore.
//!
//! It restores a backup into temporary keyspaces, compares them with the backup, and deletes them.
//! It then reports the cost of a real disaster: the restore time and the age of the data.

use std::time::{Duration, Instant};

use meridian_backup::Manifest;
use meridian_client::proto::admin::v1::Policy;
use serde_json::json;

use super::compare;
use super::dest::Dest;
use super::restore::{Ends, Filled, Plan, Site, fill, of_several, settled};
use super::shelf;
use super::show::whole;
use crate::app::App;
use crate::args::BackupRehearseArgs;
use crate::commands::keyspace::wait_until_known;
use crate::commands::signals::Signals;
use crate::exit::{Done, Failure, Outcome};
use crate::human;

/// Maximum length of a keyspace name.
const NAME_CHARS_MAX: usize = 63;

/// Upper bound on the duration of a rehearsal. Versions that expire within this time are restored
/// without a TTL, because they could otherwise expire before the comparison.
const REHEARSAL_MAX_MS: u64 = 86_400_000;

/// The result of the rehearsal of one keyspace.
struct Rehearsed {
    name: String,
    keys: u64,
    served_after: Duration,
}

pub(crate) async fn run(app: &mut App<'_>, args: BackupRehearseArgs) -> Outcome {
    let mut signals = Signals::listen()?;
    let dest = Dest::to_read(&args.dest.place).await?;
    let wanted = args.keyspace.as_deref();
    let has_it = |manifest: &Manifest| wanted.is_none_or(|name| manifest.keyspace(name).is_some());
    let manifest = shelf::find(&dest, args.at.at, has_it).await?;
    let manifest = manifest.ok_or_else(|| shelf::empty(&dest))?;
    let site = Site::learn(app).await?;
    let now_ms = site.client.time_ms().await?;
    let chosen = manifest.keyspaces.iter();
    let chosen = chosen.filter(|one| wanted.is_none_or(|name| one.name == name));
    let mut rehearsed = Vec::new();
    let mut oldest_ms = now_ms;
    for from in chosen {
        oldest_ms = oldest_ms.min(from.cut_time_ms);
        let was: Policy = from.settings.clone().into();
        let said = match wanted {
            Some(_) => args.policy.clone(),
            None => of_several(&args.policy, &was.mode),
        };
        let mut policy = settled(&from.name, was, &said, &site.cluster.zones)?;
        site.refuse_unfit(&from.name, &policy)?;
        let is_free = args.policy.zones.is_empty();
        let without = is_free.then(|| site.leave_out_silent(&mut policy));
        if let Some(without) = without.filter(|without| !without.is_empty()) {
            let (name, without) = (&from.name, without.join(", "));
            app.out.hint(&format!(
                "note: the restore test of keyspace {name} excludes unreachable zones: {without}"
            ));
        }
        let plan = Plan {
            from,
            name: name_of(&from.name),
            policy: lasting(policy),
            without: Vec::new(),
        };
        rehearsed.push(Box::pin(one(app, &dest, &site, plan, &mut signals)).await?);
    }
    let age = Duration::from_millis(now_ms.saturating_sub(oldest_ms));
    tell(app, &manifest, &rehearsed, age)?;
    match wanted {
        Some(_) => Ok(Done::AsAsked),
        None => whole(app, &manifest),
    }
}

/// Returns `policy` with LWW losers retained for `REHEARSAL_MAX_MS`, because they could otherwise
/// be dropped before the comparison.
fn lasting(policy: Policy) -> Policy {
    let is_kept = policy.conflicts == "newest";
    Policy {
        keep_losers_ms: is_kept.then_some(REHEARSAL_MAX_MS),
        ..policy
    }
}

/// Returns the name of the temporary keyspace for `keyspace`.
///
/// The name is the same in every rehearsal, so that a rehearsal drops the partial restore left by
/// one that was killed.
fn name_of(keyspace: &str) -> String {
    format!("rehearsal-{keyspace}")
        .chars()
        .take(NAME_CHARS_MAX)
        .collect()
}

/// Restores one keyspace and compares it with the backup. Deletes the keyspace afterwards, whatever
/// the outcome.
async fn one(
    app: &mut App<'_>,
    dest: &Dest,
    site: &Site,
    plan: Plan<'_>,
    signals: &mut Signals,
) -> Result<Rehearsed, Failure> {
    if site.cluster.keyspace(&plan.name).is_some() {
        let name = plan.name;
        return Err(Failure::other(format!(
            "the restore test needs the temporary keyspace {name}, which already exists; if an interrupted restore test left it \
             behind, run `kv keyspace delete {name}`"
        )));
    }
    let (name, from) = (plan.name.clone(), plan.from.name.clone());
    let bar = super::progress_bar(app.out);
    let mut begun = Vec::new();
    let plans = [plan];
    let begun_at = Instant::now();
    let rehearsing = async {
        let ends = Ends::LiftedWithin(REHEARSAL_MAX_MS);
        let restored = Box::pin(fill(dest, site, &bar, &plans, ends, &mut begun)).await?;
        let mut filled = Filled::default();
        for one in restored {
            Box::pin(site.end(&one)).await?;
            filled = one.filled;
        }
        let served_after = begun_at.elapsed();
        wait_until_known(app, &site.client.admin(), &name).await;
        Box::pin(compare::run(app, site, &name, &filled)).await?;
        Ok(Rehearsed {
            name: from,
            keys: filled.keys,
            served_after,
        })
    };
    let rehearsed = tokio::select! {
        rehearsed = rehearsing => rehearsed,
        signal = signals.next() => Err(Failure::signalled(signal)),
    };
    bar.finish_and_clear();
    for keyspace in begun {
        site.give_up(app, keyspace).await;
    }
    site.delete(&name).await?;
    rehearsed
}

fn tell(
    app: &mut App<'_>,
    manifest: &Manifest,
    rehearsed: &[Rehearsed],
    age: Duration,
) -> Result<(), Failure> {
    let served_after: Duration = rehearsed.iter().map(|one| one.served_after).sum();
    if app.out.json {
        let keyspaces = rehearsed.iter().map(|one| {
            let seconds = one.served_after.as_secs_f64();
            json!({ "keyspace": one.name, "keys": one.keys, "served_after_seconds": seconds })
        });
        app.out.object(&json!({
            "id": manifest.id.to_string(),
            "age_seconds": age.as_secs_f64(),
            "served_after_seconds": served_after.as_secs_f64(),
            "keyspaces": keyspaces.collect::<Vec<_>>(),
        }))?;
        return Ok(());
    }
    let rows = rehearsed.iter();
    let rows = rows.map(|one| {
        [
            one.name.clone(),
            one.keys.to_string(),
            human::age(one.served_after),
        ]
    });
    let rows: Vec<_> = rows.collect();
    app.out
        .line(&human::table(["keyspace", "keys", "restore time"], &rows))?;
    let (age, served_after) = (human::age(age), human::age(served_after));
    app.out.line(&format!(
        "restore test of backup {} finished: the restore took {served_after}; the data was backed up {age} ago",
        manifest.id
    ))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rehearsal_has_a_name_that_a_keyspace_may_have() {
        assert_eq!(name_of("orders"), "rehearsal-orders");
        assert_eq!(name_of(&"k".repeat(63)).len(), NAME_CHARS_MAX);
    }
}
