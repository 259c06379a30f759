//! `kv backup create --every`, which repeats a backup until a signal arrives.
//!
//! A client never leaves the zone that it first reached. Each backup therefore connects again, as a
//! new process would, and so avoids a zone for as long as that zone is down.

use std::time::Duration;

use meridian_client::NodeAdmin;
use meridian_client::proto::admin::v1 as wire;
use tokio::time::Instant;

use super::create_one;
use crate::app::{App, ClientCache};
use crate::args::BackupCreateArgs;
use crate::commands::signals::SignalListener;
use crate::exit::{CommandResult, Failure};
use crate::human_format;

/// Exit codes from this one on mean that a signal has ended the command.
const SIGNAL_CODE_MIN: u8 = 128;

/// The cluster that the latest backup was able to connect to.
struct KnownCluster {
    id: String,
    /// All of its nodes, as `NODE=HOST:PORT`. The configured endpoints may all be in one zone.
    endpoints: Vec<String>,
}

/// Starts a backup every `interval`, or as soon as the previous one has ended if that takes longer.
///
/// If the first backup is not created, the cause is probably in the command line, and the command
/// ends, unless the cluster has responded and a part of it is unavailable. Other failures are
/// printed, because the next backup may succeed.
pub(super) async fn repeat(
    app: &mut App<'_>,
    args: &BackupCreateArgs,
    interval: Duration,
    signals: &mut SignalListener,
) -> CommandResult {
    let mut known = None;
    let mut is_first = true;
    loop {
        let started = Instant::now();
        match Box::pin(connect_and_create(app, args, &mut known, signals)).await {
            Err(failure) if failure.code() >= SIGNAL_CODE_MIN => return Err(failure),
            Err(failure) if failure.is_broken_pipe() => {
                return Err(Failure::other(
                    "standard output was closed, so no further backups are taken",
                ));
            }
            // A partial backup has been created, and has reported what it lacks.
            Ok(_) | Err(Failure::Reported(_)) => {}
            Err(failure) if is_first && !(known.is_some() && is_unavailable(&failure)) => {
                return Err(failure);
            }
            Err(failure) => app.out.failure(&failure),
        }
        is_first = false;

        if started.elapsed() > interval {
            let elapsed = human_format::age(started.elapsed());
            app.out.hint(&format!("note: the backup took {elapsed}, which is longer than --every, so the next one starts now"));
        }
        tokio::select! {
            () = tokio::time::sleep(interval.saturating_sub(started.elapsed())) => {}
            signal = signals.next() => return Err(Failure::signalled(signal)),
        }
    }
}

async fn connect_and_create(
    app: &mut App<'_>,
    args: &BackupCreateArgs,
    known: &mut Option<KnownCluster>,
    signals: &mut SignalListener,
) -> CommandResult {
    let mut clients = ClientCache::default();
    let mut app = App::new(app.settings.clone(), &mut clients, app.out);

    let connected = match (connect(&mut app).await, known.as_ref()) {
        (Err(failure), Some(known)) if is_unavailable(&failure) => {
            app.settings.endpoints.extend_from_slice(&known.endpoints);
            let found = connect(&mut app).await?;
            // Another cluster may have taken over an address that the user has not configured.
            if found.id != known.id {
                return Err(failure);
            }
            found
        }
        (connected, _) => connected?,
    };
    *known = Some(connected);

    Box::pin(create_one(&mut app, args, signals)).await
}

async fn connect(app: &mut App<'_>) -> Result<KnownCluster, Failure> {
    let admin = app.client().await?.admin();
    let call = |node: NodeAdmin| async move { node.topology(wire::TopologyRequest {}).await };
    let topology = admin.any_node(call).await?;

    let nodes = admin.nodes().into_iter();
    let endpoints = nodes.map(|node| format!("{}={}", node.node, node.addr));
    Ok(KnownCluster {
        id: topology.cluster_id,
        endpoints: endpoints.collect(),
    })
}

fn is_unavailable(failure: &Failure) -> bool {
    failure.code() == Failure::incomplete().code()
}
