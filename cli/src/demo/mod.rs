//! `kv demo`: runs a cluster of three zones on this machine, with simulated intercontinental
//! latency between the zones.

pub(crate) mod cluster;
mod free_subnet;
mod node_process;
mod readiness;
mod topology;

use std::path::{Path, PathBuf};

use tokio::signal::unix::{SignalKind, signal};

use self::cluster::DemoCluster;
use self::topology::{DELAYS_MS, DemoTopology, ZONES};
use crate::args::DemoArgs;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::output_streams::OutputStreams;
use crate::settings::{ConnectionSettings, DEMO_STATE_VARIABLE};
use crate::shell;

pub(crate) async fn run(
    args: DemoArgs,
    mut settings: ConnectionSettings,
    out: &mut OutputStreams,
) -> CommandResult {
    if args.stop {
        return stop(out).await;
    }
    if args.detach {
        return detach(args.nodes, out).await;
    }
    // Open the script before starting the nodes, so that a missing script is reported without
    // delay.
    let source = shell::LineSource::open(args.script.as_deref())?;
    let dir = tempfile::Builder::new()
        .prefix("meridian-demo-")
        .tempdir()?;
    let topology = free_subnet::find_free_topology(args.nodes)?;
    let mut cluster = DemoCluster::create(dir.path().to_owned(), topology)?;
    out.hint("starting three zones …");
    let mut signals = ShutdownSignals::new()?;
    tokio::select! {
        started = cluster.start_all() => started?,
        () = signals.wait_for_any() => return Err(Failure::other("interrupted")),
    }
    let file = write_environment(cluster.dir(), topology)?;
    print_intro(out, topology, cluster.console_link().await, &file);
    settings.endpoints = topology.endpoints();
    let mut shell = shell::Shell::new(settings, Some(cluster));
    let outcome = tokio::select! {
        outcome = shell.run(source, out) => outcome,
        () = signals.wait_for_termination() => Err(Failure::other("terminated")),
    };
    if let Some(cluster) = shell.into_cluster() {
        cluster.stop().await;
    }
    outcome
}

/// Listeners for the signals that request a shutdown: SIGINT, SIGTERM and SIGHUP.
struct ShutdownSignals {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
    hang_up: tokio::signal::unix::Signal,
}

impl ShutdownSignals {
    fn new() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: signal(SignalKind::hangup())?,
        })
    }

    async fn wait_for_any(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.hang_up.recv() => {}
        }
    }

    /// Waits for SIGTERM or SIGHUP. SIGINT is excluded, because in the shell it only cancels the
    /// current line.
    async fn wait_for_termination(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.hang_up.recv() => {}
        }
    }
}

fn print_redis_endpoint(out: &mut OutputStreams, topology: DemoTopology) {
    if let Some(node) = topology.nodes().first() {
        out.hint(&format!("Redis endpoint: redis://{}", node.redis_addr()));
    }
}

fn print_intro(
    out: &mut OutputStreams,
    topology: DemoTopology,
    console: Option<String>,
    environment: &Path,
) {
    out.hint("");
    for node in topology.nodes() {
        out.hint(&format!(
            "  {:10} {:4} {}",
            node.zone,
            node.name,
            node.addr()
        ));
    }
    let delays: Vec<_> = DELAYS_MS
        .iter()
        .map(|(from, to, ms)| format!("{ms} ms between {from} and {to}"))
        .collect();
    out.hint(&format!(
        "\nsimulated one-way latency: {}",
        delays.join(", ")
    ));
    if let Some(link) = console {
        out.hint(&format!("\nweb console: {link}"));
    }
    print_redis_endpoint(out, topology);
    out.hint(&format!(
        "\nto connect from another terminal: source {}\n",
        environment.display()
    ));
    out.hint(
        "try these commands in order, one at a time (replace DOT with a write id that get prints):\n  \
         replicate a write:   put greeting hello        use eu-west      get greeting\n  \
         isolate a zone:      block us-east eu-west     block us-east ap-south\n  \
         cause a conflict:    put greeting bonjour      use us-east      put greeting howdy\n  \
         resolve it:          heal                      get greeting     resolve greeting --choose DOT\n  \
         explore:             status   lag   digest     kill n1          start n1      help\n",
    );
}

/// Returns the directory in which a demo cluster that runs in the background (`kv demo --detach`)
/// stores its files.
fn detached_dir() -> Result<PathBuf, Failure> {
    let state = match std::env::var_os("XDG_STATE_HOME") {
        Some(dir) if !dir.is_empty() => PathBuf::from(dir),
        _ => match std::env::var_os("HOME") {
            Some(home) => PathBuf::from(home).join(".local/state"),
            None => {
                return Err(Failure::other(
                    "cannot locate the demo's state directory: neither XDG_STATE_HOME nor HOME is set",
                ));
            }
        },
    };
    Ok(state.join("meridian/demo"))
}

async fn detach(nodes: u8, out: &mut OutputStreams) -> CommandResult {
    let dir = detached_dir()?;
    if let Some(mut previous) = DemoCluster::attach(&DemoCluster::state_file(&dir)) {
        if previous.any_running() {
            return Err(Failure::other(
                "a demo cluster is already running. Stop it with: kv demo --stop",
            ));
        }
        previous.stop().await;
    }
    let topology = free_subnet::find_free_topology(nodes)?;
    let mut cluster = DemoCluster::create(dir, topology)?;
    let mut signals = ShutdownSignals::new()?;
    tokio::select! {
        started = cluster.start_all() => started?,
        () = signals.wait_for_any() => return Err(Failure::other("interrupted")),
    }
    let file = write_environment(cluster.dir(), topology)?;
    cluster.detach();
    if let Some(link) = cluster.console_link().await {
        out.hint(&format!("console: {link}"));
    }
    print_redis_endpoint(out, topology);
    out.hint("the demo cluster is running. To connect, run `source` on the file below. To stop the cluster, run: kv demo --stop");
    out.line(&file.display().to_string())?;
    Ok(CommandStatus::Success)
}

fn write_environment(dir: &Path, topology: DemoTopology) -> Result<PathBuf, Failure> {
    let file = dir.join("env");
    let state_file = DemoCluster::state_file(dir);
    let state_file = state_file.to_string_lossy();
    let quoted =
        shlex::try_quote(&state_file).map_err(|error| Failure::other(error.to_string()))?;
    // Pin the terminal to one zone, because locks and read-your-writes consistency hold within a
    // zone.
    let (endpoints, [zone, ..]) = (topology.endpoints().join(","), ZONES);
    let text = format!(
        "export KV_ENDPOINTS={endpoints}\nexport KV_ZONE={zone}\nexport {DEMO_STATE_VARIABLE}={quoted}\n"
    );
    std::fs::write(&file, text)?;
    Ok(file)
}

async fn stop(out: &mut OutputStreams) -> CommandResult {
    let state_file = DemoCluster::state_file(&detached_dir()?);
    match DemoCluster::attach(&state_file) {
        Some(cluster) => {
            cluster.stop().await;
            out.hint("the demo cluster was stopped");
        }
        None => out.hint("no demo cluster is running"),
    }
    Ok(CommandStatus::Success)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_file_sets_all_endpoints_a_zone_and_the_state_file() {
        let dir = tempfile::tempdir().unwrap();
        let topology = DemoTopology {
            subnet: 4,
            nodes_per_zone: 1,
        };
        let file = write_environment(dir.path(), topology).unwrap();
        let text = std::fs::read_to_string(file).unwrap();
        let endpoints = "KV_ENDPOINTS=127.77.4.11:7400,127.77.4.21:7400,127.77.4.31:7400\n";
        assert!(text.contains(endpoints), "{text}");
        assert!(text.contains("KV_ZONE=us-east\n"), "{text}");
        assert!(text.contains("KV_DEMO="), "{text}");
    }
}
