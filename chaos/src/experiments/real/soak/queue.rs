//! A job queue that a client in every zone pushes to and pops from. No job may be lost or handed out twice.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_client::collections::lists;
use meridian_client::{Client, Effect, Keyspace};
use tokio::task::JoinSet;

use super::load_state::LoadState;
use super::setup::SYNC;

const QUEUE: &str = "jobs";
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Default)]
struct QueueHistory {
    pushed: Vec<Bytes>,
    popped: Vec<Bytes>,
    /// The pops with an unknown outcome, each of which may have taken a job.
    doubtful_pops: usize,
}

/// Runs until the load ends, and returns what was checked.
pub(super) async fn run(clients: Vec<Client>, state: Arc<LoadState>) -> Result<String, String> {
    let keyspaces: Vec<_> = clients
        .iter()
        .map(|client| client.keyspace(SYNC).open_here())
        .collect();
    let workers = keyspaces
        .iter()
        .enumerate()
        .map(|(zone, keyspace)| push_and_pop(keyspace.clone(), zone, Arc::clone(&state)));
    let mut histories = workers.collect::<JoinSet<_>>().join_all().await;

    let keyspace = keyspaces.first().ok_or("the cluster has no zones")?;
    loop {
        let popped = keyspace
            .run(QUEUE, lists::pop_front(1_000))
            .await
            .map_err(|error| format!("cannot empty the queue: {error}"))?;
        if popped.is_empty() {
            return check(&histories);
        }
        histories.push(QueueHistory {
            popped,
            ..QueueHistory::default()
        });
    }
}

async fn push_and_pop(keyspace: Keyspace, zone: usize, state: Arc<LoadState>) -> QueueHistory {
    let (mut history, mut number) = (QueueHistory::default(), 0_u64);
    while state.is_running() {
        number += 1;
        let job = Bytes::from(format!("{zone}.{number}"));
        let pushed = keyspace.run(QUEUE, lists::push_back([job.clone()])).await;
        state.record(zone, &pushed);
        history.pushed.extend(pushed.is_ok().then_some(job));

        let popped = keyspace.run(QUEUE, lists::pop_front(1)).await;
        state.record(zone, &popped);
        match popped {
            Ok(jobs) => history
                .popped
                .extend(jobs.iter().map(|job| Bytes::copy_from_slice(job))),
            Err(error) => history.doubtful_pops += usize::from(error.effect() != Effect::None),
        }
        tokio::time::sleep(PAUSE).await;
    }
    history
}

fn check(histories: &[QueueHistory]) -> Result<String, String> {
    let mut popped = BTreeSet::new();
    if let Some(job) = histories
        .iter()
        .flat_map(|history| &history.popped)
        .find(|job| !popped.insert(*job))
    {
        return Err(format!("job {} was handed out twice", job.escape_ascii()));
    }

    let missing = histories
        .iter()
        .flat_map(|history| &history.pushed)
        .filter(|job| !popped.contains(job))
        .count();
    let doubtful: usize = histories.iter().map(|history| history.doubtful_pops).sum();
    let summary = format!(
        "{} jobs were handed out once; {missing} are missing, after {doubtful} pops with an unknown outcome",
        popped.len()
    );
    if missing > doubtful || popped.is_empty() {
        Err(summary)
    } else {
        Ok(summary)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_may_be_missing_only_after_a_doubtful_pop_and_never_repeats() {
        for (popped, doubtful_pops, is_correct) in [
            ("ba", 0, true),
            ("a", 1, true),
            ("a", 0, false),
            ("aba", 1, false),
            ("", 2, false),
        ] {
            let jobs = |names: &str| names.bytes().map(|name| Bytes::from(vec![name])).collect();
            let history = QueueHistory {
                pushed: jobs("ab"),
                popped: jobs(popped),
                doubtful_pops,
            };
            assert_eq!(check(&[history]).is_ok(), is_correct, "{popped}");
        }
    }
}
