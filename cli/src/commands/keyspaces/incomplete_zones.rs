//! Waits for the zones whose copy of a keyspace is still incomplete after the switchover of an alter.

use std::time::{Duration, Instant};

use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;

use super::alter::{POLL_INTERVAL, fetch_keyspace};
use crate::app::App;
use crate::commands::control::CatalogPoller;
use crate::commands::control::catalog_survey::CatalogSurvey;
use crate::commands::copy_pauses::PauseWatcher;
use crate::exit::Failure;

/// A wait that ends sooner is not announced.
const ANNOUNCE_AFTER: Duration = Duration::from_secs(2);

/// Waits for at most `wait` until every zone that is up has a complete copy, and returns the keyspace.
pub(super) async fn await_reachable(
    app: &mut App<'_>,
    admin: &Admin,
    mut keyspace: wire::Keyspace,
    wait: Duration,
) -> Result<wire::Keyspace, Failure> {
    let started = Instant::now();
    let mut poller = CatalogPoller::default();
    let mut awaited = keyspace.incomplete_zones.clone();
    let mut announced = Vec::new();
    let mut pauses = PauseWatcher::new(awaited.clone());

    while !awaited.is_empty() {
        if let Some(survey) = poller.poll(app, admin).await {
            match fetch_keyspace(&survey, admin, &keyspace.name).await {
                Ok(newest) => keyspace = newest,
                Err(error) if error.is_retryable() || survey.missing_quorum().is_some() => {}
                Err(error) => return Err(error.into()),
            }
            awaited.clone_from(&keyspace.incomplete_zones);
            awaited.retain(|zone| is_up(&survey, admin, zone));
        }
        if awaited.is_empty() {
            break;
        }

        for line in Box::pin(pauses.poll(admin)).await {
            app.out.hint(&line);
        }
        let zones = awaited.join(", ");
        if started.elapsed() >= wait {
            let name = &keyspace.name;
            return Err(poller.timed_out(pauses.explain(format!(
                "timed out waiting for the new copy of keyspace {name} in {zones}. The keyspace has switched over, and the copying \
                 continues in the background. Follow it with `kv keyspace show {name}`"
            ))));
        }
        if started.elapsed() >= ANNOUNCE_AFTER && announced != awaited {
            app.out.hint(&format!(
                "switched over; waiting for the new copy in {zones}"
            ));
            announced.clone_from(&awaited);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(keyspace)
}

/// Returns whether all nodes of `zone` are connected to the cluster. Any of them may be needed for
/// the zone's copy.
fn is_up(survey: &CatalogSurvey, admin: &Admin, zone: &str) -> bool {
    let nodes = admin.nodes();
    let mut in_zone = nodes.iter().filter(|node| node.zone == zone);
    in_zone.all(|node| survey.connected().any(|name| name == node.node))
}
