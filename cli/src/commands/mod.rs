//! The `kv` commands that operate on a running cluster.
//!
//! * Data: `keys`, `txn`, `locks` and `backup`.
//! * Administration: `keyspaces`, `cluster`, `users` and `kubernetes`. They change the catalog
//!   through `control`.
//! * Monitoring: `status`, `usage`, `debug_bundle`, `lag` and `digest`. The last two query each zone through
//!   `zone_query`.
//! * Shared helpers: `confirm`, `signals`, `broken_pipe` and `process_tree`.

mod backup;
mod broken_pipe;
mod cluster;
pub(crate) mod confirm;
pub(crate) mod control;
pub(crate) mod copy_pauses;
mod debug_bundle;
mod digest;
mod keys;
pub(crate) mod keyspaces;
mod kubernetes;
mod lag;
mod locks;
mod process_tree;
pub(crate) mod signals;
mod status;
mod txn;
mod usage;
mod users;
mod zone_query;

use crate::app::App;
use crate::args::{
    ClusterCommand, DebugCommand, KubernetesCommand, RangeArgs, WholeClusterCommand,
};
use crate::exit::{CommandResult, CommandStatus};
use crate::transfer;

/// Runs a command against a running cluster.
///
/// A command whose only effect is its output stops as soon as the reader of standard output closes
/// the pipe.
pub(crate) async fn run(app: &mut App<'_>, command: ClusterCommand) -> CommandResult {
    let range = command.range().into_iter();
    for option in range.flat_map(RangeArgs::empty_options) {
        app.out
            .hint(&format!("note: {option} is empty and is ignored"));
    }
    app.waits_for_rate_limit = command.waits_for_rate_limit();
    let only_prints = command.only_prints();
    let running = Box::pin(dispatch(app, command));
    if !only_prints {
        return running.await;
    }
    tokio::select! {
        biased;
        outcome = running => outcome,
        () = broken_pipe::closed() => Ok(CommandStatus::Success),
    }
}

#[expect(
    clippy::cognitive_complexity,
    clippy::too_many_lines,
    reason = "one arm for each command, and nothing else"
)]
async fn dispatch(app: &mut App<'_>, command: ClusterCommand) -> CommandResult {
    match command {
        ClusterCommand::Put(args) => keys::put_delete::put(app, *args).await,
        ClusterCommand::Get(args) => keys::get::run(app, args).await,
        ClusterCommand::Delete(args) => keys::put_delete::delete(app, args).await,
        ClusterCommand::Erase(args) => Box::pin(keys::erase::run(app, args)).await,
        ClusterCommand::Scan(args) => keys::scan::run(app, args).await,
        ClusterCommand::Query(args) => keys::scan::query(app, args).await,
        ClusterCommand::Count(range) => keys::scan::count(app, range).await,
        ClusterCommand::Ttl(args) => keys::expiry::ttl(app, args).await,
        ClusterCommand::Expire(args) => keys::expiry::expire(app, args).await,
        ClusterCommand::Txn(args) => Box::pin(txn::run(app, args)).await,
        ClusterCommand::Watch(args) => keys::watch::run(app, args).await,
        ClusterCommand::Import(args) => transfer::import(app, *args).await,
        ClusterCommand::Export(args) => transfer::export(app, args).await,
        ClusterCommand::Backup(command) => Box::pin(backup::run(app, *command)).await,
        ClusterCommand::Restore(args) => Box::pin(backup::restore(app, *args)).await,
        ClusterCommand::Explain(key) => keys::explain::run(app, key).await,
        ClusterCommand::Conflicts(args) => keys::conflicts::run(app, args).await,
        ClusterCommand::Counter(command) => keys::counter::run(app, command).await,
        ClusterCommand::Map(command) => keys::map::run(app, command).await,
        ClusterCommand::Set(command) => Box::pin(keys::collections::set(app, command)).await,
        ClusterCommand::SortedSet(command) => {
            Box::pin(keys::collections::sorted_set(app, command)).await
        }
        ClusterCommand::List(command) => Box::pin(keys::collections::list(app, command)).await,
        ClusterCommand::Resolve(args) => keys::resolve::run(app, args).await,
        ClusterCommand::Keyspace(command) => Box::pin(keyspaces::run(app, command)).await,
        ClusterCommand::Index(command) => Box::pin(keyspaces::indexes::run(app, command)).await,
        ClusterCommand::Mirror(command) => Box::pin(keyspaces::mirror::run(app, command)).await,
        ClusterCommand::Failover { keyspace, to, wait } => {
            Box::pin(keyspaces::failover(app, keyspace, to, wait)).await
        }
        ClusterCommand::Promote(args) => {
            Box::pin(keyspaces::promote_mirror::promote(app, args)).await
        }
        ClusterCommand::Divergence(args) => {
            Box::pin(keyspaces::promote_mirror::divergence(app, args)).await
        }
        ClusterCommand::Status => status::run(app).await,
        ClusterCommand::Top(args) => Box::pin(usage::top::run(app, args)).await,
        ClusterCommand::Slowlog(args) => Box::pin(usage::slowlog::run(app, args)).await,
        ClusterCommand::Console => cluster::console::run(app).await,
        ClusterCommand::Health { local: true } => status::liveness(app).await,
        ClusterCommand::Health { local: false } => status::health(app).await,
        ClusterCommand::Lag(args) => lag::run(app, args).await,
        ClusterCommand::Scrub(args) => Box::pin(cluster::scrub::run(app, args)).await,
        ClusterCommand::Digest(args) => digest::run(app, args).await,
        ClusterCommand::Fault(command) => cluster::network_faults::run(app, command).await,
        ClusterCommand::Node(command) => Box::pin(cluster::node::run(app, command)).await,
        ClusterCommand::Zones(command) => cluster::node::run_zone(app, command).await,
        ClusterCommand::WholeCluster(WholeClusterCommand::Recover(args)) => {
            Box::pin(cluster::recover::run(app, args)).await
        }
        ClusterCommand::WholeCluster(WholeClusterCommand::Torn { name }) => {
            Box::pin(cluster::torn_transactions::run(app, name)).await
        }
        ClusterCommand::Upgrade(command) => cluster::upgrade::run(app, command).await,
        ClusterCommand::Debug(DebugCommand::Bundle { file }) => {
            Box::pin(debug_bundle::run(app, file)).await
        }
        ClusterCommand::Kubernetes(KubernetesCommand::Control { cluster }) => {
            Box::pin(kubernetes::run(app, &cluster)).await
        }
        ClusterCommand::Whoami => users::whoami(app).await,
        ClusterCommand::Role(command) => users::roles::run(app, command).await,
        ClusterCommand::User(command) => Box::pin(users::run(app, command)).await,
        ClusterCommand::Lock(args) => locks::lock::run(app, args).await,
        ClusterCommand::Lease(command) => locks::lease::run(app, command).await,
    }
}
