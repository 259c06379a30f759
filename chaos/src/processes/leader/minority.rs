//! The requests to the minority side of the partition, which must reject puts and linearizable gets
//! but still serve eventual gets.

use std::time::Duration;

use meridian_client::proto::kv::v1::read_level::Kind;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::KEYSPACE;
use crate::processes::ask::{Asker, Told, level};

/// The pause between two requests of the same kind.
const EVERY: Duration = Duration::from_millis(50);

/// The results of the requests that were sent to the minority side.
#[derive(Clone, Debug, Default)]
pub(super) struct Asked {
    /// The latency and the error reason of each strong operation (put or linearizable get) that was
    /// rejected.
    pub(super) refused: Vec<(Duration, String)>,
    /// The name of each strong operation that succeeded.
    pub(super) done: Vec<String>,
    /// The latency of each eventual get that succeeded.
    pub(super) eventual: Vec<Duration>,
    /// The error of each eventual get that failed.
    pub(super) unanswered: Vec<String>,
}

impl Asked {
    fn strong<T>(&mut self, what: &str, told: Told<T>) {
        match told {
            (_, Ok(_)) => self.done.push(what.to_owned()),
            (time, Err(error)) => self.refused.push((time, error.reason().to_owned())),
        }
    }

    fn eventual<T>(&mut self, told: Told<T>) {
        match told {
            (time, Ok(_)) => self.eventual.push(time),
            (_, Err(error)) => self.unanswered.push(error.to_string()),
        }
    }
}

/// The running tasks that send requests to the minority side.
pub(super) struct Minority {
    stop: watch::Sender<bool>,
    kinds: Vec<JoinHandle<Asked>>,
}

/// The kind of request that one task sends.
#[derive(Clone, Copy, Debug)]
enum Question {
    Put,
    Linearizable,
    Eventual,
}

impl Minority {
    /// Starts sending requests. Each kind of request has its own task, because a rejection may take
    /// a long time.
    pub(super) fn begin(asker: &Asker, keys: &[String]) -> Self {
        let (stop, stopped) = watch::channel(false);
        let questions = [Question::Put, Question::Linearizable, Question::Eventual];
        let kinds = questions.map(|question| {
            tokio::spawn(ask(asker.clone(), keys.to_vec(), question, stopped.clone()))
        });
        Self {
            stop,
            kinds: kinds.into(),
        }
    }

    /// Stops the tasks, and returns their combined results.
    pub(super) async fn end(self) -> Result<Asked, String> {
        self.stop.send_replace(true);
        let mut all = Asked::default();
        for kind in self.kinds {
            let asked = kind.await.map_err(|error| error.to_string())?;
            all.refused.extend(asked.refused);
            all.done.extend(asked.done);
            all.eventual.extend(asked.eventual);
            all.unanswered.extend(asked.unanswered);
        }
        Ok(all)
    }
}

async fn ask(
    asker: Asker,
    keys: Vec<String>,
    question: Question,
    stopped: watch::Receiver<bool>,
) -> Asked {
    let mut asked = Asked::default();
    for key in keys.iter().cycle() {
        if *stopped.borrow() {
            break;
        }
        match question {
            Question::Put => asked.strong("put", asker.put(KEYSPACE, key, "minority").await),
            Question::Linearizable => {
                let get = asker.get(KEYSPACE, key, level(Kind::Linearizable)).await;
                asked.strong("linearizable get", get);
            }
            Question::Eventual => {
                asked.eventual(asker.get(KEYSPACE, key, level(Kind::Eventual)).await);
            }
        }
        tokio::time::sleep(EVERY).await;
    }
    asked
}
