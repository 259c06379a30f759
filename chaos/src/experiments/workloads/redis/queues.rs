//! The job queues of the Redis workload: clients that push and pop jobs, and the check of their replies.
//!
//! No job may be handed out twice. A queue that is emptied by `BLMOVE` loses none. One that is emptied by
//! `BRPOP` may lose one for each pop whose reply was lost or `UNKNOWN`.

use std::collections::BTreeMap;

use rand::Rng as _;

use super::client::RedisClient;
use super::workload::ReplyOutcome;

/// The queue that is emptied by `BRPOP`, the one that is emptied by `BLMOVE`, and the list that receives
/// the moved jobs.
pub(super) const LISTS: [&str; 3] = ["queue/popped", "queue/moved", "queue/taken"];

/// One push or pop that a client sent.
#[derive(Clone, Debug)]
pub(super) struct QueueOperation {
    /// Whether it uses the queue that is emptied by `BLMOVE`.
    is_reliable: bool,
    is_push: bool,
    /// The job that was pushed, or that a pop has returned.
    job: Option<String>,
    pub(super) outcome: ReplyOutcome,
}

/// Pushes and pops jobs until the stage stops.
pub(super) async fn run_client(mut client: RedisClient) -> Vec<QueueOperation> {
    let ([popped, moved, taken], mut operations) = (LISTS, Vec::new());
    while client.is_ready(300).await {
        let (is_reliable, is_push, job) = (
            client.rng.random_bool(0.3),
            client.rng.random(),
            format!("job-{}-{}", client.number, operations.len()),
        );
        let command = match (is_push, is_reliable) {
            (true, _) => vec!["LPUSH", if is_reliable { moved } else { popped }, &job],
            (false, true) => vec!["BLMOVE", moved, taken, "RIGHT", "LEFT", "0.3"],
            (false, false) => vec!["BRPOP", popped, "0.3"],
        };
        let reply = client
            .call(&[command.into_iter().map(str::to_owned).collect()])
            .await;
        let outcome = match reply.as_deref().and_then(|reply| reply.split(' ').next()) {
            Some("-UNAVAILABLE" | "-CONTENDED") => ReplyOutcome::NoEffect,
            Some("-UNKNOWN") | None => ReplyOutcome::Unknown,
            Some(other) if other.starts_with('-') => ReplyOutcome::Unexpected,
            Some(_) => ReplyOutcome::Acknowledged,
        };
        let job = if is_push {
            Some(job)
        } else {
            reply.filter(|reply| reply.starts_with("job-"))
        };
        operations.push(QueueOperation {
            is_reliable,
            is_push,
            job,
            outcome,
        });
    }
    operations
}

/// Returns the violations. `lists` has the final contents of [`LISTS`].
pub(super) fn check(operations: &[QueueOperation], lists: &[Vec<String>; 3]) -> Vec<String> {
    let (mut violations, mut handed_out, mut places) = (
        Vec::new(),
        BTreeMap::new(),
        BTreeMap::<&String, usize>::new(),
    );
    lists
        .iter()
        .flatten()
        .for_each(|job| *places.entry(job).or_default() += 1);
    let pops = operations.iter().filter(|operation| !operation.is_push);
    for (pop, job) in pops
        .clone()
        .filter_map(|pop| Some((pop, pop.job.as_ref()?)))
    {
        if handed_out.insert(job, pop).is_some() {
            violations.push(format!("{job} was handed out twice"));
        } else if pop.is_reliable && !lists[2].contains(job) {
            violations.push(format!(
                "BLMOVE returned {job}, which is not in the destination"
            ));
        }
        *places.entry(job).or_default() += usize::from(!pop.is_reliable);
    }
    let mut may_lose = pops
        .filter(|pop| !pop.is_reliable && pop.outcome == ReplyOutcome::Unknown)
        .count();
    for (push, job) in operations
        .iter()
        .filter(|push| push.is_push)
        .filter_map(|push| Some((push, push.job.as_ref()?)))
    {
        match (places.remove(job).unwrap_or(0), push.outcome) {
            (0, ReplyOutcome::Acknowledged) if !push.is_reliable && may_lose > 0 => may_lose -= 1,
            (1, ReplyOutcome::Acknowledged)
            | (0, ReplyOutcome::NoEffect)
            | (0 | 1, ReplyOutcome::Unknown) => {}
            (times, outcome) => violations.push(format!(
                "{job} is stored or was popped {times} times, but its push was {outcome:?}"
            )),
        }
    }
    violations.extend(
        places
            .into_keys()
            .map(|job| format!("{job} was never pushed")),
    );
    let unexpected = operations
        .iter()
        .filter(|operation| operation.outcome == ReplyOutcome::Unexpected);
    violations.extend(unexpected.map(|operation| format!("{operation:?} got an unexpected error")));
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation((is_push, is_reliable): (bool, bool), job: Option<&str>) -> QueueOperation {
        let outcome = if job.is_some() {
            ReplyOutcome::Acknowledged
        } else {
            ReplyOutcome::Unknown
        };
        QueueOperation {
            is_reliable,
            is_push,
            job: job.map(str::to_owned),
            outcome,
        }
    }

    #[test]
    fn a_plain_pop_without_a_reply_may_lose_a_job() {
        let operations = [
            operation((true, false), Some("a")),
            operation((false, false), None),
        ];
        assert!(check(&operations, &Default::default()).is_empty());
    }

    #[test]
    fn lost_and_duplicated_jobs_are_violations() {
        let (push, pop) = (
            operation((true, false), Some("a")),
            operation((false, false), Some("a")),
        );
        let unanswered_move = vec![
            operation((true, true), Some("a")),
            operation((false, true), None),
        ];
        for operations in [
            vec![push.clone()],
            vec![pop.clone()],
            vec![push, pop.clone(), pop],
            unanswered_move,
        ] {
            assert!(
                !check(&operations, &Default::default()).is_empty(),
                "{operations:?}"
            );
        }
    }
}
