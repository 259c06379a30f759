//! The phases of a soak test: load the keys, find the maximum rate, run the steps, observe, and verify.
#![expect(clippy::print_stdout, reason = "the verdict is the command's result")]

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use az::SaturatingAs;
use meridian_client::Client;
use meridian_cluster::topology::ClusterShape;
use meridian_cluster::{Cluster, ClusterConfig};
use meridian_tls::Dialer;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::key_worker::{KeyWorker, SHARED_COUNTER};
use super::load_state::LoadState;
use super::report::SoakReport;
use super::samples::{FAILED, SUCCEEDED, Sampler};
use super::setup::{KEYSPACES, Kv, SoakArgs};
use super::steps::SoakStep;
use super::{queue, watcher};
use crate::experiments::file;
use crate::experiments::outcome::FaultSummary;
use crate::experiments::real::live_cluster::LiveCluster;
use crate::experiments::real::{error_text, orphaned_nodes, until_interrupted};

/// The default of the client library.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `kv-chaos soak`. Exits with 1 if a check fails, and with 2 if the test could not run.
pub fn soak(args: &SoakArgs) -> ExitCode {
    let outcome = orphaned_nodes::kill_all().and_then(|_| {
        // An unusable path must not be noticed only after an hour.
        std::fs::write(&args.report, "The soak test has not finished.\n")
            .map_err(|error| format!("cannot write {}: {error}", args.report.display()))?;
        let dir = orphaned_nodes::create_owned_dir()?;
        let report = until_interrupted(Box::pin(async {
            Box::pin(Soak::start(args, dir.path()).await?.run()).await
        }))?;

        println!("{}", report.text());
        report.write_page(&args.report)?;
        eprintln!("report written to {}", args.report.display());
        if report.violation_count > 0 {
            eprintln!(
                "logs and data are in {} until the next experiment or `kv-chaos heal`",
                dir.keep().display()
            );
        }
        Ok(report.violation_count > 0)
    });

    ExitCode::from(
        outcome
            .inspect_err(|error| eprintln!("error: {error}"))
            .map_or(2, u8::from),
    )
}

struct Soak<'a> {
    args: &'a SoakArgs,
    cluster: LiveCluster<Cluster>,
    /// One for each zone.
    clients: Vec<Client>,
    kv: Kv,
    state: Arc<LoadState>,
    report: SoakReport,
}

impl<'a> Soak<'a> {
    async fn start(args: &'a SoakArgs, dir: &Path) -> Result<Self, String> {
        let shape = ClusterShape {
            zones: 3,
            nodes_per_zone: args.nodes,
        };
        let cpus = std::thread::available_parallelism()
            .map_err(error_text)?
            .get();
        let config = ClusterConfig::new(shape, args.node_bin.clone(), dir, cpus.saturating_as());
        let mut nodes = Cluster::create(&config)?.allow_faults().with_tls()?;
        let kv = Kv::new(&nodes, dir.to_owned())?;
        nodes.start_all().await?;

        // The default experiment has the delays between zones, which last for its length.
        let mut experiment = file::parse("soak", "about = \"\"").map_err(error_text)?;
        experiment.length_ms = millis(Duration::from_hours(23));
        let cluster = LiveCluster::new(&experiment, nodes, 0).await?;
        for (name, options, _) in KEYSPACES {
            kv.run(&format!("keyspace create {name} {options} --timeout 1m"))
                .await?;
        }

        let report = SoakReport {
            about: format!(
                "{} keys on {shape} nodes, with TLS and delays between zones",
                args.keys
            ),
            step_ms: millis(args.duration() / 360).max(2_000),
            ..SoakReport::default()
        };
        Ok(Self {
            args,
            clients: cluster.clients(CLIENT_TIMEOUT).await?,
            cluster,
            kv,
            state: Arc::new(LoadState::new()),
            report,
        })
    }

    async fn run(mut self) -> Result<SoakReport, String> {
        let sampler = tokio::spawn(self.sampler(self.kv.dialer()?).run());
        let outcome = Box::pin(self.run_phases()).await;
        self.end_load();
        self.report.curves = sampler.await.map_err(error_text)?;

        match outcome {
            Ok(steady_from) => self.check_steady_state(steady_from),
            Err(problem) => {
                let status = self.kv.run("status").await.unwrap_or_else(|output| output);
                self.state.violate(&format!("{problem}\n{status}"));
            }
        }

        let counts = self.state.counts().clone();
        Ok(SoakReport {
            violations: counts.violations,
            violation_count: counts.violation_count,
            errors: counts.errors,
            ..self.report
        })
    }

    /// Returns the time from which the load ran without steps.
    async fn run_phases(&mut self) -> Result<Duration, String> {
        let (limit, kv, state) = (
            self.args.step_timeout(),
            self.kv.clone(),
            Arc::clone(&self.state),
        );
        let loading: JoinSet<_> = self.workers().into_iter().map(KeyWorker::load).collect();
        let loaded = async {
            let workers = loading.join_all().await;
            kv.await_recovery().await.map(|()| workers)
        };
        let workers = timed("load the keys", limit, &state, &mut self.report, loaded).await?;

        let (duration, calibration) = (
            self.args.duration(),
            (self.args.duration() / 60).max(Duration::from_secs(5)),
        );
        let running: JoinSet<_> = workers
            .into_iter()
            .map(|worker| worker.run(calibration))
            .collect();
        let observers = self.start_queue_and_watchers();
        let calibrated = async {
            sleep(calibration).await;
            Ok(())
        };
        timed(
            "measure the maximum rate",
            limit,
            &state,
            &mut self.report,
            calibrated,
        )
        .await?;

        // The steps are spread over two thirds of the run, and the last quarter shows the trends.
        let started = state.elapsed();
        for (number, (step, what)) in (0..).zip(SoakStep::ALL) {
            sleep((started + duration * (3 * number + 1) / 36).saturating_sub(state.elapsed()))
                .await;
            let work = Box::pin(step.run(&mut self.cluster, &kv, self.args, &state));
            timed(what, limit, &state, &mut self.report, work).await?;
        }
        let steady_from = state.elapsed().max(started + duration * 3 / 4);
        sleep((steady_from + duration / 4).saturating_sub(state.elapsed())).await;
        self.end_load();

        state.note("verify");
        let verified = timeout(limit, self.verify(running, observers)).await;
        verified.map_err(|_elapsed| "the verification did not finish")??;
        Ok(steady_from)
    }

    fn end_load(&mut self) {
        if !self.state.has_ended.swap(true, Ordering::SeqCst) {
            self.report.length_ms = millis(self.state.elapsed());
        }
    }

    fn workers(&self) -> Vec<KeyWorker> {
        let (mut workers, clients) = (Vec::new(), usize::from(self.args.clients));
        for (keyspace, _, zones) in KEYSPACES {
            let keys = (self.args.keys as usize).div_ceil(KEYSPACES.len() * zones * clients);
            for (zone, client) in self
                .clients
                .iter()
                .enumerate()
                .take(zones)
                .cycle()
                .take(zones * clients)
            {
                workers.push(KeyWorker::new(
                    client,
                    keyspace,
                    zone,
                    workers.len() as u64,
                    keys,
                    &self.state,
                ));
            }
        }
        workers
    }

    fn start_queue_and_watchers(&self) -> JoinSet<Result<String, String>> {
        let mut tasks = JoinSet::new();
        tasks.spawn(queue::run(self.clients.clone(), Arc::clone(&self.state)));

        // The second zone is the one that is partitioned.
        for (name, _, zones) in KEYSPACES {
            let zone = usize::from(zones > 1);
            let open = |zone: usize| Some(self.clients.get(zone)?.keyspace(name).open_here());
            if let Some((writer, reader)) = open(0).zip(open(zone)) {
                tasks.spawn(watcher::run(
                    name,
                    writer,
                    reader,
                    zone,
                    Arc::clone(&self.state),
                ));
            }
        }
        tasks
    }

    fn sampler(&self, dialer: Dialer) -> Sampler {
        let cluster = &self.cluster.backend;
        let nodes: Vec<_> = cluster
            .topology
            .nodes()
            .iter()
            .map(|node| (cluster.data_dir(&node.name), node.metrics_addr()))
            .collect();
        Sampler {
            zones: self
                .clients
                .iter()
                .cloned()
                .zip(nodes.chunks(self.args.nodes.into()).map(<[_]>::to_vec))
                .collect(),
            kv: self.kv.clone(),
            dialer,
            interval: Duration::from_millis(self.report.step_ms),
            state: Arc::clone(&self.state),
        }
    }

    async fn verify(
        &mut self,
        running: JoinSet<KeyWorker>,
        observers: JoinSet<Result<String, String>>,
    ) -> Result<(), String> {
        let workers = running.join_all().await;
        for outcome in observers.join_all().await {
            let (Ok(text) | Err(text)) = outcome.clone();
            self.judge(outcome.is_ok(), text);
        }
        self.kv.await_recovery().await?;

        let workers = workers
            .into_iter()
            .map(KeyWorker::verify)
            .collect::<JoinSet<_>>()
            .join_all()
            .await;
        if self.state.counts().violation_count == 0 {
            self.judge(
                true,
                "every read, and finally every key, had a value that its writes allow".to_owned(),
            );
        }

        for (name, ..) in KEYSPACES {
            let added = workers
                .iter()
                .filter(|worker| worker.keyspace == name)
                .map(|worker| worker.added);
            let (least, most) = added.fold((0, 0), |sum, added| (sum.0 + added.0, sum.1 + added.1));
            let total = self
                .kv
                .run(&format!("-k {name} counter get {SHARED_COUNTER}"))
                .await?;
            let total: i64 = total.trim().parse().map_err(error_text)?;
            self.judge(
                (least..=most).contains(&total),
                format!(
                    "the shared counter of {name} is {total}, and must be from {least} to {most}"
                ),
            );

            self.kv
                .run(&format!("-k {name} digest --timeout 24h --wait 2m"))
                .await?;
            self.judge(true, format!("all zones have the same data in {name}"));
        }
        self.cluster.backend.check_running()
    }

    fn check_steady_state(&mut self, from: Duration) {
        let first = (millis(from) / self.report.step_ms).saturating_as::<usize>() + 2;
        let growing = self.report.curves.growing(first);
        if growing.is_empty() {
            self.judge(
                true,
                "memory, disk space, descriptors and backlogs do not keep growing after the steps"
                    .to_owned(),
            );
        }
        for problem in growing {
            self.judge(false, problem);
        }

        let [succeeded, failed] = [SUCCEEDED, FAILED].map(|curve| {
            let means = self
                .report
                .curves
                .since(curve, first)
                .map(|(_, rates)| rates.iter().sum::<u64>() / rates.len().max(1) as u64);
            means.sum::<u64>()
        });
        self.judge(
            succeeded > 100 * failed,
            format!("after the steps, {succeeded} requests per second succeed and {failed} fail"),
        );
    }

    fn judge(&mut self, has_passed: bool, description: String) {
        if has_passed {
            self.report.checks.push(description);
        } else {
            self.state.violate(&description);
        }
    }
}

/// Runs one step within `limit`, and adds it to the report.
async fn timed<T>(
    what: &str,
    limit: Duration,
    state: &LoadState,
    report: &mut SoakReport,
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    state.note(what);
    let from_ms = millis(state.elapsed());
    let outcome = timeout(limit, work).await;

    let to_ms = millis(state.elapsed());
    report.steps.push(FaultSummary {
        what: what.to_owned(),
        from_ms,
        to_ms,
        zones: ["1", "2", "3"].map(str::to_owned).into(),
    });
    state.note(&format!("  ended after {} s", (to_ms - from_ms) / 1000));
    outcome
        .unwrap_or_else(|_elapsed| Err(format!("did not finish within {} s", limit.as_secs())))
        .map_err(|problem| format!("{what}: {problem}"))
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis().saturating_as()
}
