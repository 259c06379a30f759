//! Reads and changes the catalog through the majority of the control group, regardless of which
//! node `kv` contacted first.
//!
//! `catalog_survey` finds the nodes that are in the majority, and `topology` reads the cluster
//! topology from them.

pub(super) mod catalog_survey;
pub(crate) mod topology;

use std::time::{Duration, Instant};

use meridian_client::{Admin, Effect, Error, NodeAdmin, reason};
use serde_json::Value;

use crate::app::App;
use crate::exit::Failure;
use crate::settings::ConnectionSettings;
use catalog_survey::CatalogSurvey;
use topology::fetch_topology_with;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long the control group may be without a leader before its quorum is considered lost. This is
/// long enough for an election.
const ELECTION_WAIT: Duration = Duration::from_secs(4);

/// How long to wait for a change to the cluster metadata to reach a node that is connected to the
/// leader of the metadata's Raft group.
const PROPAGATION_WAIT: Duration = Duration::from_secs(10);

/// How long to wait for a change to the cluster metadata to reach a node that is not connected to
/// the leader of the metadata's Raft group. Another node may still relay the change to it.
const RELAY_WAIT: Duration = Duration::from_millis(500);

/// Whether a request to change the cluster metadata may be sent again after an attempt with an
/// unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResendPolicy {
    /// The request may be resent, because it is idempotent.
    Safe,
    /// The request must not be resent, because a second attempt would be rejected if the first one
    /// took effect.
    Never,
}

fn find_node(admin: &Admin, name: &str) -> Option<NodeAdmin> {
    admin.nodes().into_iter().find(|node| node.node == name)
}

/// Returns whether a request that failed with `error` may succeed on another node.
fn is_transient(error: &Error) -> bool {
    error.is_retryable() || error.reason() == reason::UNIMPLEMENTED
}

/// Returns an admin client whose node list matches the newest cluster metadata that any responding
/// node has.
///
/// The default client uses the node list of its first endpoint. If that node lags, for example
/// because its zone was removed from the cluster, a command that waits for all nodes would wait for
/// removed nodes and miss added ones.
pub(super) async fn connect(app: &mut App<'_>) -> Result<Admin, Failure> {
    let admin = app.client().await?.admin();
    let survey = CatalogSurvey::take(&admin).await;
    let behind: Vec<&str> = survey.behind(survey.revision().unwrap_or(0)).collect();
    if behind.is_empty() {
        return Ok(admin);
    }
    let (known, members) = (
        admin.nodes(),
        fetch_topology_with(&survey, &admin).await?.nodes,
    );
    let is_member = |node: &NodeAdmin| members.iter().any(|member| member.name == node.node);
    if known.len() == members.len() && known.iter().all(is_member) {
        return Ok(admin);
    }
    let current = known
        .iter()
        .filter(|node| is_member(node) && !behind.contains(&node.node.as_str()));
    let settings = ConnectionSettings {
        endpoints: current
            .map(|node| format!("{}={}", node.node, node.addr))
            .collect(),
        zone: None,
        ..app.settings.clone()
    };
    Ok(app.clients.client(&settings).await?.admin())
}

/// Sends a read request to the node with the newest cluster metadata.
pub(super) async fn read<T, F>(admin: &Admin, call: impl Fn(NodeAdmin) -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    read_with_survey(&CatalogSurvey::take(admin).await, admin, call).await
}

/// Sends a read request to the node that has the newest cluster metadata according to `survey`.
/// After a transient failure, tries the node with the next newest metadata.
pub(super) async fn read_with_survey<T, F>(
    survey: &CatalogSurvey,
    admin: &Admin,
    call: impl Fn(NodeAdmin) -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut first_error = None;
    let names = survey.newest_first().into_iter();
    for node in names.filter_map(|name| find_node(admin, name)) {
        match Box::pin(call(node)).await {
            Err(error) if is_transient(&error) => first_error = first_error.or(Some(error)),
            result => return result,
        }
    }
    match first_error {
        Some(error) => Err(error),
        None => Box::pin(admin.any_node(call)).await,
    }
}

/// Tracks the failed attempts to send one change to the cluster metadata, to decide whether to
/// resend it and which error to report.
#[derive(Debug)]
struct FailedAttempts {
    resend: ResendPolicy,
    /// The error of the first attempt with an unknown outcome, that is, one that may have taken
    /// effect.
    unknown_outcome_error: Option<Error>,
}

impl FailedAttempts {
    /// Records a failure. Returns the error to report if no later attempt succeeds, and whether
    /// another attempt is allowed.
    fn record(&mut self, error: Error) -> (Error, bool) {
        if error.effect() == Effect::None {
            let may_continue = is_transient(&error);
            let error = match &self.unknown_outcome_error {
                None => error,
                // The earlier attempt may be the very cause of this rejection.
                Some(earlier) if !may_continue && earlier.effect() == Effect::Unknown => {
                    error.after_unknown_attempt(earlier)
                }
                Some(earlier) => earlier.clone(),
            };
            return (error, may_continue);
        }
        // Resend only once, because each attempt may take the full timeout. One resend is enough to
        // get past a node that was partitioned just before the survey.
        let may_resend = self.resend == ResendPolicy::Safe && self.unknown_outcome_error.is_none();
        (
            self.unknown_outcome_error.get_or_insert(error).clone(),
            may_resend,
        )
    }
}

/// Sends a change to the cluster metadata to a node that can reach the leader of the control group.
/// After a transient failure, tries the next such node.
pub(super) async fn change<T, F>(
    admin: &Admin,
    resend: ResendPolicy,
    call: impl Fn(NodeAdmin) -> F,
) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Error>>,
{
    let started = Instant::now();
    let mut survey = CatalogSurvey::take(admin).await;
    let first = survey.first_choice();
    let Some(mut node) = first.and_then(|name| find_node(admin, name)) else {
        return Ok(Box::pin(admin.any_node(call)).await?);
    };
    let mut attempts = FailedAttempts {
        resend,
        unknown_outcome_error: None,
    };
    let mut tried = Vec::new();
    loop {
        // Only the first attempt can be made without a quorum. Its node is then not marked as
        // tried, so that it gets another attempt after an election.
        tried.extend(survey.has_quorum().then(|| node.node.clone()));
        let (error, may_continue) = match Box::pin(call(node)).await {
            Ok(response) => return Ok(response),
            Err(error) => attempts.record(error),
        };
        if !may_continue && error.effect() == Effect::None {
            return Err(error.into());
        }
        let leaderless_since = if survey.has_quorum() {
            Instant::now()
        } else {
            started
        };
        survey = await_quorum(admin, leaderless_since + ELECTION_WAIT).await;
        let is_untried = |name: &&str| may_continue && !tried.iter().any(|tried| tried == name);
        let next = survey.connected().find(is_untried);
        node = match (
            next.and_then(|name| find_node(admin, name)),
            survey.missing_quorum(),
        ) {
            (Some(next), _) => next,
            (None, Some(advice)) => return Err(Failure::WithAdvice { error, advice }),
            (None, None) => return Err(error.into()),
        };
    }
}

/// Polls the status of all nodes until the Raft group that stores the cluster metadata has a
/// quorum, or `deadline` has passed. Returns the result of the last poll.
async fn await_quorum(admin: &Admin, deadline: Instant) -> CatalogSurvey {
    loop {
        let survey = CatalogSurvey::take(admin).await;
        if survey.missing_quorum().is_none() || Instant::now() >= deadline {
            return survey;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Polls the nodes while a command waits for the cluster to finish a change. Tracks the newest
/// revision of the catalog, and whether the Raft group that stores it has a quorum.
#[derive(Debug, Default)]
pub(super) struct CatalogPoller {
    /// The highest revision of the cluster metadata that any poll has found so far.
    revision: Option<u64>,
    quorum_lost_at: Option<Instant>,
    /// The message that reports that the Raft group that stores the cluster metadata has lost its
    /// quorum. Set once the quorum has been missing for longer than an election takes.
    missing_quorum: Option<String>,
}

impl CatalogPoller {
    /// Queries the status of all nodes once, and prints a note when the cluster metadata's Raft
    /// group is first found to have lost its quorum. Returns `None` if all responding nodes have
    /// older metadata than an earlier poll found.
    pub(super) async fn poll(&mut self, app: &mut App<'_>, admin: &Admin) -> Option<CatalogSurvey> {
        let survey = CatalogSurvey::take(admin).await;
        let missing = survey.missing_quorum();
        let since = self.quorum_lost_at.unwrap_or_else(Instant::now);
        self.quorum_lost_at = missing.as_ref().map(|_| since);
        let missing = missing.filter(|_| since.elapsed() >= ELECTION_WAIT);
        if let (None, Some(missing)) = (&self.missing_quorum, &missing) {
            app.out.hint(&format!("note: {missing}"));
        }
        self.missing_quorum = missing;
        let is_stale = survey.revision().is_some() && survey.revision() < self.revision;
        self.revision = self.revision.max(survey.revision());
        (!is_stale).then_some(survey)
    }

    /// Returns the error for a wait that has timed out. If the Raft group that stores the cluster
    /// metadata has lost its quorum, the error explains that too.
    pub(super) fn timed_out(&self, message: String) -> Failure {
        Failure::other(match &self.missing_quorum {
            Some(missing) => format!("{message}\n{missing}"),
            None => message,
        })
    }
}

/// The nodes that are not known to have applied a committed change to the cluster metadata.
#[derive(Debug, Default)]
pub(super) struct LaggingNodes {
    behind: Vec<String>,
    unresponsive: Vec<String>,
}

impl LaggingNodes {
    /// Adds the lists of lagging nodes and of unresponsive nodes to a command's JSON result.
    pub(super) fn add_to(&self, result: &mut Value) {
        result["lagging_nodes"] = self.behind.clone().into();
        result["unresponsive_nodes"] = self.unresponsive.clone().into();
    }

    fn report(&self, app: &mut App<'_>) {
        if !self.behind.is_empty() {
            app.out.hint(&format!(
                "note: the change is committed, but these nodes have not applied it and use the previous configuration until they \
                 catch up: {}",
                self.behind.join(", ")
            ));
        }
        if !self.unresponsive.is_empty() {
            app.out.hint(&format!(
                "note: these nodes did not respond and may not have this change yet: {}",
                self.unresponsive.join(", ")
            ));
        }
    }
}

/// Waits until all nodes have the newest cluster metadata, so that the next command can be sent to
/// any of them. Reports and returns the nodes that do not catch up in time.
pub(super) async fn await_propagation(app: &mut App<'_>, admin: &Admin) -> LaggingNodes {
    let started = Instant::now();
    let mut survey = CatalogSurvey::take(admin).await;
    let Some(revision) = survey.revision() else {
        return LaggingNodes::default();
    };
    let topology = fetch_topology_with(&survey, admin).await;
    // Ignore removed nodes, which never catch up. If the topology is unavailable, treat every known
    // node as a member instead of failing, because the change has already succeeded.
    let is_member = |name: &&str| {
        topology.as_ref().map_or(true, |topology| {
            let mut nodes = topology.nodes.iter();
            nodes.any(|node| node.name == *name && !node.awaited)
        })
    };
    loop {
        let behind: Vec<&str> = survey.behind(revision).filter(is_member).collect();
        let is_imminent = survey.connected().any(|name| behind.contains(&name));
        let wait = if is_imminent {
            PROPAGATION_WAIT
        } else {
            RELAY_WAIT
        };
        if behind.is_empty() || started.elapsed() >= wait {
            let unresponsive = survey.unresponsive().filter(is_member);
            let lagging = LaggingNodes {
                behind: behind.into_iter().map(str::to_owned).collect(),
                unresponsive: unresponsive.map(str::to_owned).collect(),
            };
            lagging.report(app);
            return lagging;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        survey = CatalogSurvey::take(admin).await;
    }
}

#[cfg(test)]
mod tests {
    use meridian_client::proto::kv::v1 as kv;

    use super::*;

    fn error(reason: &str, effect: kv::Effect, retryable: bool) -> Error {
        Error::from(kv::Error {
            reason: reason.to_owned(),
            effect: effect.into(),
            retryable,
            ..kv::Error::default()
        })
    }

    /// Records an error for each of `reasons` in order. Returns, for each, the reason that would be
    /// reported and whether the change may be resent.
    fn decisions(resend: ResendPolicy, reasons: &[&str]) -> Vec<(String, bool)> {
        let mut attempts = FailedAttempts {
            resend,
            unknown_outcome_error: None,
        };
        let decide = |reason: &&str| {
            let (error, may_continue) = attempts.record(match *reason {
                "NO_QUORUM" => error(reason, kv::Effect::None, true),
                "DEADLINE_EXCEEDED" => error(reason, kv::Effect::Unknown, true),
                _ => error(reason, kv::Effect::None, false),
            });
            (error.reason().to_owned(), may_continue)
        };
        reasons.iter().map(decide).collect()
    }

    #[test]
    fn idempotent_change_is_resent_once_and_reports_its_unknown_outcome() {
        let reasons = ["DEADLINE_EXCEEDED", "NO_QUORUM", "DEADLINE_EXCEEDED"];
        let expected = [true, true, false].map(|again| (reasons[0].to_owned(), again));
        assert_eq!(decisions(ResendPolicy::Safe, &reasons), expected);
    }

    #[test]
    fn non_idempotent_change_is_resent_only_after_an_error_without_effect() {
        let outcomes = decisions(ResendPolicy::Never, &["NO_QUORUM", "DEADLINE_EXCEEDED"]);
        assert_eq!((outcomes[0].1, outcomes[1].1), (true, false));
    }

    #[test]
    fn rejection_of_a_resent_change_leaves_its_outcome_unknown() {
        let outcomes = decisions(
            ResendPolicy::Safe,
            &["DEADLINE_EXCEEDED", "KEYSPACE_NOT_FOUND"],
        );
        assert_eq!(outcomes[1], ("OUTCOME_UNKNOWN".to_owned(), false));
    }

    #[test]
    fn rejected_change_is_not_resent() {
        let outcomes = decisions(ResendPolicy::Safe, &["INVALID_ARGUMENT"]);
        assert_eq!(outcomes, [("INVALID_ARGUMENT".to_owned(), false)]);
    }
}
