//! The `kv` commands that operate on a running cluster.
//!
//! * Data: `keys`, `txn`, `locks` and `backup`.
//! * Administration: `keyspaces`, `cluster` and `users`. They change the catalog through `control`.
//! * Monitoring: `status`, `lag` and `digest`. The last two query each zone through `zone_query`.
//! * Shared helpers: `confirm`, `signals`, `broken_pipe` and `process_tree`.

mod alter;
mod amiss;
pub(crate) mod ask;
mod backup;
mod cluster;
mod conflicts;
mod console;
mod control;
mod copies;
mod counter;
mod cut_off;
mod delete_many;
mod digest;
mod drain;
mod elsewhere;
mod explain;
mod fault;
mod get;
mod headline;
mod job;
mod keys;
pub(crate) mod keyspace;
mod lag;
mod lease;
mod lock;
mod map;
mod measure;
mod mirror;
mod node;
mod only_here;
mod promote;
mod reader;
mod resolve;
mod retire;
mod scan;
pub(crate) mod signals;
mod survey;
mod tls;
pub(crate) mod topology;
mod txn;
mod upgrade;
mod users;
mod watch;
mod weaker;

use crate::app::App;
use crate::args::{ClusterCommand, RangeArgs};
use crate::exit::{CommandStatus, Outcome};
use crate::transfer;

/// Runs a command against a running cluster.
///
/// A command whose only effect is its output stops as soon as the reader of standard output closes
/// the pipe.
pub(crate) async fn run(app: &mut App<'_>, command: ClusterCommand) -> Outcome {
    let range = command.range().into_iter();
    for option in range.flat_map(RangeArgs::empty_options) {
        app.out
            .hint(&format!("note: {option} is empty and is ignored"));
    }
    let only_prints = command.only_prints();
    let running = Box::pin(dispatch(app, command));
    if !only_prints {
        return running.await;
    }
    tokio::select! {
        biased;
        outcome = running => outcome,
        () = reader::closed() => Ok(CommandStatus::Success),
    }
}

#[expect(
    clippy::cognitive_complexity,
    reason = "one arm for each command, and nothing else"
)]
async fn dispatch(app: &mut App<'_>, command: ClusterCommand) -> Outcome {
    match command {
        ClusterCommand::Put(args) => keys::put(app, *args).await,
        ClusterCommand::Get(args) => get::run(app, args).await,
        ClusterCommand::Delete(args) => keys::delete(app, args).await,
        ClusterCommand::Scan(args) => scan::run(app, args).await,
        ClusterCommand::Txn(args) => Box::pin(txn::run(app, args)).await,
        ClusterCommand::Watch(args) => watch::run(app, args).await,
        ClusterCommand::Import(args) => transfer::import(app, args).await,
        ClusterCommand::Export(args) => transfer::export(app, args).await,
        ClusterCommand::Backup(command) => Box::pin(backup::run(app, *command)).await,
        ClusterCommand::Restore(args) => Box::pin(backup::restore(app, *args)).await,
        ClusterCommand::Explain(key) => explain::run(app, key).await,
        ClusterCommand::Conflicts(args) => conflicts::run(app, args).await,
        ClusterCommand::Counter(command) => counter::run(app, command).await,
        ClusterCommand::Map(command) => map::run(app, command).await,
        ClusterCommand::Resolve(args) => resolve::run(app, args).await,
        ClusterCommand::Keyspace(command) => Box::pin(keyspace::run(app, command)).await,
        ClusterCommand::Mirror(command) => Box::pin(mirror::run(app, command)).await,
        ClusterCommand::Failover { keyspace, to, wait } => {
            Box::pin(keyspace::failover(app, keyspace, to, wait)).await
        }
        ClusterCommand::Promote(args) => Box::pin(promote::promote(app, args)).await,
        ClusterCommand::Divergence(args) => Box::pin(promote::divergence(app, args)).await,
        ClusterCommand::Status => cluster::run(app).await,
        ClusterCommand::Console => console::run(app).await,
        ClusterCommand::Health { local: true } => cluster::liveness(app).await,
        ClusterCommand::Health { local: false } => cluster::health(app).await,
        ClusterCommand::Lag(args) => lag::run(app, args).await,
        ClusterCommand::Digest(args) => digest::run(app, args).await,
        ClusterCommand::Fault(command) => fault::run(app, command).await,
        ClusterCommand::Node(command) => Box::pin(node::run(app, command)).await,
        ClusterCommand::Zones(command) => node::run_zone(app, command).await,
        ClusterCommand::Upgrade(command) => upgrade::run(app, command).await,
        ClusterCommand::Whoami => users::whoami(app).await,
        ClusterCommand::Role(command) => users::roles::run(app, command).await,
        ClusterCommand::User(command) => Box::pin(users::run(app, command)).await,
        ClusterCommand::Lock(args) => lock::run(app, args).await,
        ClusterCommand::Lease(command) => lease::run(app, command).await,
    }
}
