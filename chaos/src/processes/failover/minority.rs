//! The requests to the minority side of the partition, which must reject puts and linearizable gets
//! but still serve eventual gets.

use std::time::Duration;

use meridian_client::proto::kv::v1::read_level::Kind;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::KEYSPACE;
use crate::processes::timed_client::{TimedClient, TimedResult, read_level_of};

/// The pause between two requests of the same kind.
const REQUEST_PAUSE: Duration = Duration::from_millis(50);

/// The results of the requests that were sent to the minority side.
#[derive(Clone, Debug, Default)]
pub(super) struct MinorityResults {
    /// The latency and the error reason of each put or linearizable get that was rejected.
    pub(super) rejected: Vec<(Duration, String)>,
    /// The name of each put or linearizable get that succeeded. On the minority side, none may
    /// succeed.
    pub(super) succeeded: Vec<String>,
    /// The latency of each eventual get that succeeded.
    pub(super) eventual: Vec<Duration>,
    /// The error of each eventual get that failed.
    pub(super) eventual_errors: Vec<String>,
}

impl MinorityResults {
    fn record_strong<T>(&mut self, name: &str, result: TimedResult<T>) {
        match result {
            (_, Ok(_)) => self.succeeded.push(name.to_owned()),
            (latency, Err(error)) => self.rejected.push((latency, error.reason().to_owned())),
        }
    }

    fn record_eventual<T>(&mut self, result: TimedResult<T>) {
        match result {
            (latency, Ok(_)) => self.eventual.push(latency),
            (_, Err(error)) => self.eventual_errors.push(error.to_string()),
        }
    }
}

/// The running tasks that send requests to the minority side.
pub(super) struct MinoritySide {
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<MinorityResults>>,
}

/// The kind of request that one task sends to the minority side of the partition.
#[derive(Clone, Copy, Debug)]
enum RequestKind {
    Put,
    Linearizable,
    Eventual,
}

impl MinoritySide {
    /// Starts sending requests. Each kind of request has its own task, because a rejection may take
    /// a long time.
    pub(super) fn start(client: &TimedClient, keys: &[String]) -> Self {
        let (stop, stopped) = watch::channel(false);
        let request_kinds = [
            RequestKind::Put,
            RequestKind::Linearizable,
            RequestKind::Eventual,
        ];
        let tasks = request_kinds.map(|kind| {
            tokio::spawn(send_requests(
                client.clone(),
                keys.to_vec(),
                kind,
                stopped.clone(),
            ))
        });
        Self {
            stop,
            tasks: tasks.into(),
        }
    }

    /// Stops the tasks, and returns their combined results.
    pub(super) async fn finish(self) -> Result<MinorityResults, String> {
        self.stop.send_replace(true);
        let mut all = MinorityResults::default();
        for task in self.tasks {
            let results = task.await.map_err(|error| error.to_string())?;
            all.rejected.extend(results.rejected);
            all.succeeded.extend(results.succeeded);
            all.eventual.extend(results.eventual);
            all.eventual_errors.extend(results.eventual_errors);
        }
        Ok(all)
    }
}

async fn send_requests(
    client: TimedClient,
    keys: Vec<String>,
    kind: RequestKind,
    stopped: watch::Receiver<bool>,
) -> MinorityResults {
    let mut results = MinorityResults::default();
    for key in keys.iter().cycle() {
        if *stopped.borrow() {
            break;
        }
        match kind {
            RequestKind::Put => {
                results.record_strong("put", client.put(KEYSPACE, key, "minority").await);
            }
            RequestKind::Linearizable => {
                let get = client
                    .get(KEYSPACE, key, read_level_of(Kind::Linearizable))
                    .await;
                results.record_strong("linearizable get", get);
            }
            RequestKind::Eventual => {
                results.record_eventual(
                    client
                        .get(KEYSPACE, key, read_level_of(Kind::Eventual))
                        .await,
                );
            }
        }
        tokio::time::sleep(REQUEST_PAUSE).await;
    }
    results
}
