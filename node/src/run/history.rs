//! Records the samples of the last hour of history, at the same times on all nodes, and polls for
//! faults between samples.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_core::api::fitness::Fitness;
use meridian_core::ids::KeyspaceId;
use meridian_proto::peer::v1::{Behind, Event, Sample, Traffic};
use meridian_storage::Engine;

use crate::calls::{Calls, millis};
use crate::history::{STEP_MS, traffic};
use crate::memory::resident_bytes;
use crate::service::status_others;
use crate::task::AbortOnDrop;

const LOOK_MS: u64 = 1_000;

/// The timeout for requests to the cores.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Starts the sampling task, which runs until the returned handle is dropped.
pub(super) fn watch(calls: &Arc<Calls>, engine: &Arc<dyn Engine>) -> AbortOnDrop {
    AbortOnDrop(tokio::spawn(look(Arc::clone(calls), Arc::clone(engine))))
}

async fn look(calls: Arc<Calls>, engine: Arc<dyn Engine>) {
    let shared = &calls.shared;
    let now_ms = || shared.clock.times().wall_ms;
    let (mut step, mut begun, mut catalog) = (now_ms() / STEP_MS, Instant::now(), shared.catalog());
    loop {
        tokio::time::sleep(Duration::from_millis(LOOK_MS - now_ms() % LOOK_MS)).await;
        let before = std::mem::replace(&mut catalog, shared.catalog());
        if before.revision > 0 && before.revision != catalog.revision {
            shared
                .history
                .events()
                .note_changes(&before, &catalog, now_ms());
        }
        for fault in faults(&calls, now_ms()) {
            shared.history.events().note(fault);
        }
        if now_ms() / STEP_MS != step {
            let length_ms = millis(std::mem::replace(&mut begun, Instant::now()).elapsed());
            let (store_bytes, memory_bytes) = (engine.size_bytes().ok(), resident_bytes());
            close(
                &calls,
                Sample {
                    step,
                    length_ms,
                    store_bytes,
                    memory_bytes,
                    ..Sample::default()
                },
            )
            .await;
            step = now_ms() / STEP_MS;
        }
    }
}

async fn close(calls: &Calls, mut sample: Sample) {
    let mut open = calls.shared.history.take_open();
    sample.lag_unknown = add_lag(calls, &mut open).await.is_none();
    let (catalog, mut each) = (calls.shared.catalog(), BTreeMap::new());
    for (id, part) in open {
        let lineage = catalog
            .keyspaces
            .get(&id)
            .map_or(id, |keyspace| keyspace.lineage);
        traffic::add(each.entry(u64::from(lineage.0)).or_default(), &part);
    }
    calls.shared.history.keep(sample, &each);
}

async fn add_lag(calls: &Calls, open: &mut BTreeMap<KeyspaceId, Traffic>) -> Option<()> {
    let groups = calls.groups(TIMEOUT).await?;
    let led = groups
        .iter()
        .filter(|one| one.leads && one.group.keyspace != KeyspaceId::CONTROL);
    let lags = calls
        .lag_of(
            led.map(|one| (one.group.keyspace, one.group.shard))
                .collect(),
            TIMEOUT,
        )
        .await;
    for (keyspace, lag) in lags.into_iter().filter(|(_, lag)| lag.entries > 0) {
        let behind = Behind {
            zone: lag.to.0.into(),
            ms: lag.is_told().then_some(lag.lag_ms),
        };
        traffic::lag(open.entry(keyspace).or_default(), behind);
    }
    Some(())
}

fn faults(calls: &Calls, now_ms: u64) -> Vec<Event> {
    let shared = &calls.shared;
    let peers = status_others::peers(calls, &shared.catalog());
    let silent = peers
        .iter()
        .filter(|peer| peer.silent_ms > 0)
        .filter_map(|peer| {
            let of_zone = || peers.iter().filter(|other| other.zone == peer.zone);
            // Wait while a peer in the same zone is overdue, because the entire zone may be about
            // to become unreachable.
            let is_settled = !of_zone().any(|other| other.overdue);
            let of_all = of_zone()
                .map(|other| other.silent_ms)
                .min()
                .filter(|ms| *ms > 0 && peer.zone != shared.zone_name);
            let (who, ms) = of_all.map_or((&peer.node, peer.silent_ms), |ms| (&peer.zone, ms));
            is_settled.then(|| Event {
                what: format!("{who} is not heard"),
                zone: peer.zone.clone(),
                from_ms: now_ms.saturating_sub(ms),
                to_ms: now_ms,
                subjective: true,
            })
        });
    let disk = matches!(shared.disk(), Fitness::Low | Fitness::Full).then(|| Event {
        what: format!("{} has no room for puts", shared.node_name),
        zone: shared.zone_name.clone(),
        from_ms: now_ms.saturating_sub(LOOK_MS),
        to_ms: now_ms,
        subjective: false,
    });
    silent.chain(disk).collect()
}
