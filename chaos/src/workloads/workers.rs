//! Runs the clients of a workload concurrently. Each client executes one operation after another
//! until the session is stopped.

use std::time::Duration;

use meridian_sim::serializability::OperationStatus;
use tokio::task::JoinSet;

use super::session::WorkloadSession;

/// The pause after a failed operation, so that clients do not send requests in a tight loop while
/// the cluster has no leader.
const FAILURE_PAUSE: Duration = Duration::from_millis(5);

/// One client of a workload.
pub(super) trait Worker: Send + 'static {
    /// The history record of one operation.
    type Record: Send + 'static;

    /// Executes one operation, and returns its history record and its status.
    fn step(&mut self) -> impl Future<Output = (Self::Record, OperationStatus)> + Send;
}

/// Runs `workers` until the session is stopped, and returns the records of all their operations.
pub(super) async fn run<W: Worker>(
    session: &WorkloadSession,
    workers: Vec<W>,
) -> Result<Vec<W::Record>, String> {
    let mut tasks = JoinSet::new();
    for worker in workers {
        tasks.spawn(run_worker(session.clone(), worker));
    }
    let mut records = Vec::new();
    while let Some(joined) = tasks.join_next().await {
        records.extend(joined.map_err(|error| error.to_string())?);
    }
    Ok(records)
}

async fn run_worker<W: Worker>(session: WorkloadSession, mut worker: W) -> Vec<W::Record> {
    let mut records = Vec::new();
    while !session.is_stopped() {
        let start_ns = session.now_ns();
        let (record, status) = worker.step().await;
        records.push(record);
        session.count_outcome(status);
        if status != OperationStatus::Ok {
            tokio::time::sleep(FAILURE_PAUSE).await;
        }
        session.pace(start_ns).await;
    }
    records
}
