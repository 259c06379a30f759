//! `kv lock`: runs a command while holding a lease.
//!
//! Invariant: every process of the command has exited before the lease is released, unless `kv`
//! itself is killed with SIGKILL.
//!
//! The lock cannot undo an operation that the command has already started. If the lease is lost,
//! the command is killed, but such an operation may still take effect. The protected resource
//! should therefore check the fencing token in `KV_LOCK_TOKEN` and reject older tokens.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use meridian_client::proto::admin::v1::TopologyRequest;
use meridian_client::{Client, DEFAULT_KEYSPACE, Lease, LeaseOptions, OpId};
use rustix::process::Signal;
use tokio::process::Command;

use super::lease::lease_options;
use crate::app::{App, arg_bytes};
use crate::args::LockArgs;
use crate::commands::process_tree::ProcessTree;
use crate::commands::signals::SignalListener;
use crate::exit::{self, CommandResult, CommandStatus, Failure, SIGNALLED};
use crate::human_format;

/// The exit codes that shells use for a command that was not found (127) or cannot be executed
/// (126).
const EXIT_NOT_FOUND: u8 = 127;
const EXIT_NOT_EXECUTABLE: u8 = 126;

pub(crate) async fn run(app: &mut App<'_>, args: LockArgs) -> CommandResult {
    let name = arg_bytes(&args.acquire.name);
    let mut signals = SignalListener::listen()?;
    let acquired = match acquire_or_cancel(app, &args, &mut signals).await {
        Ok(acquired) => acquired,
        Err(signal) => return Err(Failure::signalled(signal)),
    };
    let lease = match acquired {
        Ok(lease) => lease,
        Err(failure) => {
            let Some(code) = args.conflict_exit_code else {
                return Err(failure);
            };
            app.out.failure(&failure);
            return Err(Failure::Reported(code));
        }
    };
    let mut tree = match spawn_command(&args, &lease) {
        Ok(tree) => tree,
        Err(failure) => {
            release(app, lease).await;
            app.out.note(&format!("error: {}", failure.1));
            return Err(Failure::Reported(failure.0));
        }
    };
    if let Some(status) = supervise(&mut tree, &lease, &mut signals).await? {
        release(app, lease).await;
        return exit_outcome(status);
    }
    // The cluster may grant the lease to another client once the last tenth of its TTL has passed.
    tree.terminate(args.acquire.ttl / 10).await?;
    let name = human_format::text(&name);
    app.out.note(&format!(
        "error: the lease on lock {name} was lost, so the command was killed. Its work may be incomplete"
    ));
    Err(Failure::lock_lost())
}

/// Acquires the lease. If a signal arrives first, cancels the acquisition and returns the signal.
async fn acquire_or_cancel(
    app: &mut App<'_>,
    args: &LockArgs,
    signals: &mut SignalListener,
) -> Result<Result<Lease, Failure>, Signal> {
    let op_id = OpId::fresh(0);
    let signal = tokio::select! {
        biased;
        acquired = acquire(app, args, op_id) => return Ok(acquired),
        signal = signals.next() => signal,
    };
    cancel_acquire(app, args, op_id).await;
    Err(signal)
}

/// Cancels a request for a lease that is still in progress.
///
/// The lease may have just been granted. Repeating the request with the same op id returns that
/// lease, which can then be released.
async fn cancel_acquire(app: &mut App<'_>, args: &LockArgs, op_id: OpId) {
    let cancel = async {
        let client = app.client().await?;
        let no_wait = LeaseOptions {
            wait: Duration::ZERO,
            op_id: Some(op_id),
            ..lease_options(&args.acquire)
        };
        let name = arg_bytes(&args.acquire.name);
        let granted = client.lease_acquire(name, &no_wait).await?;
        client.lease_end(&granted.lease).await?;
        Ok::<(), Failure>(())
    };
    // A lease that is not released within the timeout expires by itself.
    drop(tokio::time::timeout(CANCEL_TIMEOUT, cancel).await);
}

async fn acquire(app: &mut App<'_>, args: &LockArgs, op_id: OpId) -> Result<Lease, Failure> {
    let client = app.client().await?;
    // Query the topology before acquiring the lease, so that `kv` holds no lease if it is stopped
    // during the query.
    let in_one_zone = is_zone_local(app, &client).await;
    let options = LeaseOptions {
        op_id: Some(op_id),
        ..lease_options(&args.acquire)
    };
    let lease = client
        .lease(arg_bytes(&args.acquire.name), &options)
        .await?;
    if in_one_zone {
        app.out.hint(
            "note: in an async keyspace a lock is exclusive only within one zone, so another zone can grant the same lock. For a \
             cluster-wide lock, run `kv keyspace create locks --mode sync` and then `kv -k locks lock NAME -- COMMAND`",
        );
    }
    Ok(lease)
}

/// Maximum time to spend releasing the lease after a signal has interrupted the acquisition.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum time to wait for the cluster topology. `kv lock` needs it only to warn if the lock is
/// exclusive within one zone and not across zones.
const TOPOLOGY_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether a lease in this keyspace is exclusive only within one zone. Returns `false` if
/// the topology is unavailable, which is no reason to fail the command.
async fn is_zone_local(app: &App<'_>, client: &Client) -> bool {
    let keyspace = app.settings.keyspace.as_deref().unwrap_or(DEFAULT_KEYSPACE);
    let admin = client.admin();
    let topology = admin.any_node(|node| async move { node.topology(TopologyRequest {}).await });
    let topology = tokio::time::timeout(TOPOLOGY_TIMEOUT, topology).await;
    topology.is_ok_and(|topology| {
        topology.is_ok_and(|topology| {
            let named = topology
                .keyspaces
                .iter()
                .find(|known| known.name == keyspace);
            topology.zones.len() > 1 && named.is_some_and(|known| known.mode == "async")
        })
    })
}

fn spawn_command(args: &LockArgs, lease: &Lease) -> Result<ProcessTree, (u8, String)> {
    let (program, rest) = args.command.split_first().ok_or((
        exit::USAGE,
        "missing command: use kv lock NAME -- COMMAND".to_owned(),
    ))?;
    let mut command = Command::new(program);
    command
        .args(rest)
        .env("KV_LOCK_NAME", &args.acquire.name)
        .env("KV_LOCK_TOKEN", lease.token().to_string());
    ProcessTree::spawn(&mut command).map_err(|error| spawn_error(program, &error))
}

fn spawn_error(program: &OsStr, error: &std::io::Error) -> (u8, String) {
    let code = if error.kind() == ErrorKind::NotFound {
        EXIT_NOT_FOUND
    } else {
        EXIT_NOT_EXECUTABLE
    };
    (code, format!("cannot run {}: {error}", program.display()))
}

/// Waits for all of the command's processes to exit, and forwards signals to them. Returns `None`
/// if the lease is lost first.
async fn supervise(
    tree: &mut ProcessTree,
    lease: &Lease,
    signals: &mut SignalListener,
) -> Result<Option<ExitStatus>, Failure> {
    loop {
        let signal = tokio::select! {
            biased;
            () = lease.lost() => return Ok(None),
            status = tree.wait() => return Ok(Some(status?)),
            signal = signals.next() => signal,
        };
        tree.signal(signal);
    }
}

/// Releases the lease after the command has finished. A failure to release it does not change the
/// command's outcome.
async fn release(app: &mut App<'_>, lease: Lease) {
    if let Err(error) = lease.end().await {
        app.out.hint(&format!(
            "note: the lease could not be released and will expire after its TTL: {}",
            human_format::error(&error)
        ));
    }
}

fn exit_outcome(status: ExitStatus) -> CommandResult {
    if status.success() {
        return Ok(CommandStatus::Success);
    }
    let code = status
        .code()
        .or_else(|| status.signal().map(|signal| SIGNALLED + signal));
    let code = code.and_then(|code| u8::try_from(code).ok());
    Err(Failure::Reported(code.unwrap_or(u8::MAX)))
}
