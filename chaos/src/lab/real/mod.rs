//! Runs an experiment on real nodes: either processes on this machine or the containers of a
//! cluster.
//!
//! Runs are not exactly reproducible. The seed determines the clients' requests, and the machine
//! determines everything else. Only behavior that clients can observe is checked.
//!
//! Invariant: an experiment leaves nothing behind, however it ends. If it is killed, the next
//! experiment finishes the cleanup.
//!
//! * `timeline`: the schedule of fault steps;
//! * `live_cluster`: applies the steps to the nodes;
//! * `backend`: the interface to the processes or containers;
//! * `load`: the clients;
//! * `verdicts`: checks the guarantees.
#![expect(
    clippy::print_stderr,
    reason = "whoever waits for an experiment sees how it goes"
)]

mod containers;
mod keyspace;
mod kinds;
mod left;
mod links;
mod load;
mod processes;
mod site;
mod timeline;
mod verdicts;
mod world;

use std::time::Duration;

use meridian_client::proto::admin::v1 as admin;
use meridian_client::{Client, ReadLevel, WriteOptions};
use meridian_core::catalog::Mode;

use super::evidence::During;
use super::experiment::{Experiment, Keyspace};
use super::outcome::Run;
use super::{one_zone, series};
use crate::processes::converge::{check_zone, converged};
use crate::processes::ends::Ends;
use crate::processes::ledger::Ledger;
pub(super) use containers::fitted;
pub(super) use containers::undo::undo_left;
use keyspace::{KEYSPACE, serves};
pub(super) use left::end_all;
use load::{Load, stores};
use site::Site;
use timeline::Step;
use verdicts::{End, verdicts};
use world::World;

/// Timeout of a client operation.
const CALL_TIME_MAX: Duration = Duration::from_secs(3);
/// Timeout of the calls that verify the final state.
const JUDGE_TIME_MAX: Duration = Duration::from_secs(30);
/// How long to wait for every zone to serve a new keyspace, or to serve it again after the faults
/// end.
const SERVES_WITHIN: Duration = Duration::from_mins(1);
const POLL: Duration = Duration::from_millis(100);
const PROGRESS: Duration = Duration::from_secs(1);

fn text(error: impl ToString) -> String {
    error.to_string()
}

/// One run of an experiment on real nodes, for one keyspace.
pub(super) struct Trial<'a> {
    pub(super) experiment: &'a Experiment,
    pub(super) keyspace: &'a Keyspace,
    pub(super) seed: u64,
}

/// Runs a future on a new runtime until it completes or a signal interrupts it.
fn until_interrupted<T>(run: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    runtime.map_err(text)?.block_on(async {
        let mut ends = Ends::new().map_err(text)?;
        tokio::select! {
            run = run => run,
            () = ends.any() => Err("interrupted".to_owned()),
        }
    })
}

impl Trial<'_> {
    fn say(&self, what: &str) {
        eprintln!("{}: {what}", self.keyspace.label);
    }

    /// Runs the trial on the nodes of `backend`, which must already be serving requests.
    async fn run_on(&self, site: impl Site, steps: Vec<(u64, Step)>) -> Result<Run, String> {
        let mut world = World::new(self.experiment, site).await?;
        let clients = world.clients(CALL_TIME_MAX).await?;
        Box::pin(keyspace::create(
            self.keyspace,
            world.site.zones(),
            &clients,
        ))
        .await?;
        let load = Load::begin(self.experiment, self.keyspace, self.seed, &clients)?;
        let begin_ns = load.now_ns();
        let lags = tokio::spawn(watch_lag(clients.clone(), self.experiment.length_ms));
        let mut during = During::of(self.experiment, begin_ns);
        let disturbed = Box::pin(self.disturb(&mut world, steps, &load, &mut during)).await;
        let ended = world.site.ended()?;
        let told = load.end().await?;
        world.heal().await?;
        let mut end = self.judge(&world, &told.ledger).await?;
        end.gone.extend(disturbed.err());
        end.gone.extend(told.unread.iter().cloned());
        end.gone.extend(
            ended
                .iter()
                .map(|name| format!("node {name} exited unexpectedly")),
        );
        let place = &self.experiment.place;
        let length_ms = self.experiment.length_ms;
        let mut zones = series::zones(&place.zones, &told.tried, begin_ns, length_ms);
        let lags = lags.await.map_err(text)?;
        for (name, series) in world.site.zones().iter().zip(&mut zones) {
            let own = lags.iter().map(|lags| lags.get(name).copied());
            series.lag_ms = own.take(series.lag_ms.len()).collect();
        }
        // Conflicts are counted only in `async` mode. In the other modes all zones write to one
        // store, so a conflict comes from a stale context and not from a partition between zones.
        let is_apart = self.keyspace.policy.mode == Mode::Async && self.experiment.load.clients > 0;
        let in_conflict = u64::try_from(told.in_conflict.len()).ok();
        Ok(Run {
            one_zone_only_ms: Some(one_zone::longest_ms(
                self.experiment,
                self.keyspace,
                &told.tried,
                begin_ns,
            )),
            keys_in_conflict: in_conflict.filter(|_| is_apart),
            zones,
            verdicts: verdicts(self, &told, &end, begin_ns, during),
            ..super::run_of(self.experiment, self.keyspace)
        })
    }

    /// Applies each of `steps` at its scheduled time, and returns when the experiment's duration
    /// has elapsed.
    ///
    /// Moves the start of `period` to the moment at which the first fault has taken effect, so that
    /// earlier operations do not count as evidence.
    async fn disturb(
        &self,
        world: &mut World<impl Site>,
        steps: Vec<(u64, Step)>,
        load: &Load,
        during: &mut During,
    ) -> Result<(), String> {
        let mut is_calm = true;
        let begun = tokio::time::Instant::now();
        let end = begun + Duration::from_millis(self.experiment.length_ms);
        let mut steps = steps.into_iter().peekable();
        loop {
            let now_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
            if let Some((_, step)) = steps.next_if(|(at, _)| *at <= now_ms) {
                Box::pin(world.step(step)).await?;
                if std::mem::take(&mut is_calm) {
                    during.from_ns = load.now_ns();
                }
                continue;
            }
            if tokio::time::Instant::now() >= end {
                return Ok(());
            }
            let next = steps
                .peek()
                .map_or(end, |(at, _)| begun + Duration::from_millis(*at));
            let tick = tokio::time::Instant::now() + PROGRESS;
            tokio::time::sleep_until(next.min(tick).min(end)).await;
            self.progress(now_ms, load);
        }
    }

    fn progress(&self, now_ms: u64, load: &Load) {
        let (ended, failed) = load.session.ended_so_far();
        let faults = self.experiment.faults.iter();
        let present = faults.filter(|one| (one.at_ms..one.at_ms + one.for_ms).contains(&now_ms));
        let present = present.map(|one| one.told(&self.experiment.place));
        eprintln!(
            "{:3} s  {ended} operations, {failed} failed  {}",
            now_ms / 1_000,
            present.collect::<Vec<_>>().join("; ")
        );
    }

    /// Verifies the cluster after the faults have ended: every zone serves requests, all zones
    /// converge, and they store every acknowledged write.
    async fn judge(&self, world: &World<impl Site>, ledger: &Ledger) -> Result<End, String> {
        let mut end = End::default();
        let clients = world.clients(JUDGE_TIME_MAX).await?;
        let stores = stores(self.keyspace, clients.len());
        for zone in stores.iter().flatten() {
            if let Some(client) = clients.get(*zone) {
                end.gone
                    .extend(serves(client, ReadLevel::Linearizable).await.err());
                let written = client
                    .put("probe-0", "healed", &WriteOptions::default())
                    .await;
                end.gone.extend(written.err().map(text));
            }
        }
        if self.keyspace.policy.mode != Mode::Snapshot {
            let client = clients.first().ok_or("the cluster has no zones")?;
            end.apart = converged(&client.admin(), KEYSPACE).await.err();
        }
        for zone in stores.iter().flatten() {
            let name = self
                .experiment
                .place
                .zones
                .get(*zone)
                .cloned()
                .unwrap_or_default();
            if let Some(client) = clients.get(*zone) {
                for wrong in check_zone(&name, client, ledger).await? {
                    if wrong.contains("is neither readable nor replaced") {
                        end.lost.push(wrong);
                    } else {
                        end.unlike.push(wrong);
                    }
                }
            }
        }
        for node in world.site.nodes() {
            let log = world.site.log(&node);
            let panics = log.lines().filter(|line| line.contains("panicked at"));
            end.gone
                .extend(panics.map(|line| format!("node {node}: {line}")));
        }
        Ok(end)
    }
}

/// Samples how far each zone lags behind the others, once per step of the report.
async fn watch_lag(
    clients: Vec<Client>,
    length_ms: u64,
) -> Vec<std::collections::BTreeMap<String, u64>> {
    let step_ms = series::step_ms(length_ms);
    let mut ticks = tokio::time::interval(Duration::from_millis(step_ms));
    let mut lags = Vec::new();
    let Some(client) = clients.first() else {
        return lags;
    };
    for _ in 0..length_ms / step_ms {
        ticks.tick().await;
        let request = admin::LagRequest {
            keyspace: KEYSPACE.to_owned(),
        };
        let admin = client.admin();
        let asked = admin.each_zone(|node| {
            let request = request.clone();
            async move { node.lag(request).await }
        });
        let mut behind = std::collections::BTreeMap::new();
        for row in asked.await.into_iter().flatten().flat_map(|told| told.rows) {
            let lag = behind.entry(row.to).or_insert(0);
            *lag = row.lag_ms.max(*lag);
        }
        lags.push(behind);
    }
    lags
}
