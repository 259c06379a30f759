//! Runs the rounds of one erasure on all nodes, and publishes its progress.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use az::SaturatingAs;
use bytes::Bytes;
use futures::future::join_all;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::config::InjectedBugs;
use meridian_core::erasure::{Erasure, ErasureFailure, ErasureStage, NodeSurvey};
use meridian_core::ids::{KeyspaceId, NodeId};
use meridian_proto::admin::v1::{EraseResponse, EraseStage};
use meridian_proto::peer::v1::{EraseRoundRequest, EraseRoundResponse};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Eraser;
use super::running_rounds::POLL_WAIT;
use crate::api_error::ApiError;
use crate::limits::ERASURE_UNREACHABLE_TIMEOUT;

/// The pause before a stage or a failed poll is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The time that a poll may take in addition to its wait.
const POLL_GRACE: Duration = Duration::from_secs(4);

/// The state of one erasure, on the node that the client has called.
pub(crate) struct Coordinator {
    eraser: Arc<Eraser>,
    lineage: KeyspaceId,
    prefix: Bytes,
    erasure: Erasure,
    progress: watch::Sender<EraseResponse>,
    /// The latest failure of a request on any node.
    last_error: Option<String>,
}

impl Coordinator {
    pub(crate) fn new(eraser: &Arc<Eraser>, keyspace: &Keyspace, prefix: Bytes) -> Self {
        let first = EraseResponse {
            stage: EraseStage::Keys.into(),
            ..EraseResponse::default()
        };
        Self {
            eraser: Arc::clone(eraser),
            lineage: keyspace.lineage,
            prefix,
            erasure: Erasure::new(eraser.calls.cluster.clock.now(), InjectedBugs::default()),
            progress: watch::Sender::new(first),
            last_error: None,
        }
    }

    pub(crate) fn watch_progress(&self) -> watch::Receiver<EraseResponse> {
        self.progress.subscribe()
    }

    /// Runs the erasure to its end, and returns the last message.
    pub(crate) async fn run(mut self) -> Result<EraseResponse, ApiError> {
        while self.erasure.stage != ErasureStage::Done {
            let (catalog, stage) = (self.eraser.calls.cluster.catalog(), self.erasure.stage);
            let surveys = self.run_round(&catalog).await?;

            let ended = self
                .erasure
                .end_round(self.eraser.calls.cluster.clock.now(), &surveys);
            let progress = EraseResponse {
                stage: stage_to_wire(self.erasure.stage).into(),
                keys: self.erasure.keys,
                records: self.erasure.records,
                waits_for: names(&catalog, &self.erasure.waits_for),
                open_views: Vec::new(),
                awaits_alter: self.erasure.has_other_copies,
                nodes: surveys.len().saturating_as(),
            };
            ended.map_err(|failure| self.describe(failure, &progress))?;
            self.progress.send_replace(progress);

            if self.erasure.stage <= stage {
                sleep(RETRY_PAUSE).await;
            }
        }
        Ok(self.progress.borrow().clone())
    }

    async fn run_round(
        &mut self,
        catalog: &Catalog,
    ) -> Result<BTreeMap<NodeId, NodeSurvey>, ApiError> {
        let keyspace = catalog
            .open_keyspaces()
            .find(|found| found.lineage == self.lineage);
        let keyspace =
            keyspace.ok_or_else(|| ApiError::erasure_failed(&[], "the keyspace was deleted"))?;
        let stage = postcard::to_stdvec(&self.erasure.stage);
        let request = EraseRoundRequest {
            round: rand::random(),
            revision: catalog.revision,
            lineage: self.lineage.0,
            prefix: self.prefix.clone(),
            stage: stage
                .map_err(|error| ApiError::erasure_failed(&[], &error.to_string()))?
                .into(),
        };

        let (this, nodes) = (&*self, catalog.nodes.iter());
        let rounds = nodes
            .filter(|(_, node)| !node.is_pending_join())
            .map(|(id, node)| {
                let mut request = request.clone();
                if catalog.excludes_zone(keyspace, node.zone) {
                    request.prefix.clear();
                }
                async move {
                    (
                        *id,
                        &node.name,
                        this.await_node(*id, &node.name, request).await,
                    )
                }
            });
        let responses = join_all(rounds).await;

        let unreachable = responses.iter().filter(|(.., response)| response.is_none());
        let unreachable: Vec<String> = unreachable.map(|(_, name, _)| (*name).clone()).collect();
        if !unreachable.is_empty() {
            return Err(ApiError::erasure_unreachable(&unreachable));
        }

        let mut surveys = BTreeMap::new();
        for (id, name, response) in responses {
            surveys.insert(id, self.take_survey(name, response.unwrap_or_default())?);
        }
        Ok(surveys)
    }

    fn take_survey(
        &mut self,
        node: &str,
        response: EraseRoundResponse,
    ) -> Result<NodeSurvey, ApiError> {
        let failed = |cause: &str| {
            ApiError::erasure_failed(&[node.to_owned()], &format!("node {node}: {cause}"))
        };
        let survey = response.survey.ok_or_else(|| failed(&response.error))?;

        if !response.error.is_empty() {
            self.last_error = Some(format!("node {node}: {}", response.error));
        }
        postcard::from_bytes(&survey).map_err(|error| failed(&error.to_string()))
    }

    /// Polls a node until its round has ended. Returns `None` if it stops responding.
    async fn await_node(
        &self,
        id: NodeId,
        name: &str,
        request: EraseRoundRequest,
    ) -> Option<EraseRoundResponse> {
        let mut responded_at = Instant::now();
        while responded_at.elapsed() < ERASURE_UNREACHABLE_TIMEOUT {
            let response =
                timeout(POLL_WAIT + POLL_GRACE, self.poll_node(id, request.clone())).await;
            let response = response.ok().flatten();
            self.progress
                .send_modify(|progress| report_node(progress, name, response.as_ref()));

            match response {
                Some(response) if response.has_ended => return Some(response),
                Some(_) => responded_at = Instant::now(),
                None => sleep(RETRY_PAUSE).await,
            }
        }
        None
    }

    async fn poll_node(
        &self,
        id: NodeId,
        request: EraseRoundRequest,
    ) -> Option<EraseRoundResponse> {
        let calls = &self.eraser.calls;
        if id == calls.cluster.local.id {
            return Some(self.eraser.poll_round(request).await);
        }
        calls
            .links
            .call_peer(id, async |mut peer| peer.erase_round(request).await)
            .await
    }

    fn describe(&self, failure: ErasureFailure, progress: &EraseResponse) -> ApiError {
        let cause = match (failure, &self.last_error) {
            (ErasureFailure::StillWritten, _) => {
                let cause = "clients keep writing keys with the prefix; stop them";
                return ApiError::erasure_failed(&[], cause);
            }
            (ErasureFailure::Stalled, _) if progress.awaits_alter => {
                "a change of the keyspace is unfinished, or a zone still retains an earlier copy; see kv keyspace show"
                    .to_owned()
            }
            (ErasureFailure::Stalled, last_error) => format!(
                "no progress on {}; see kv status{}",
                progress.waits_for.join(", "),
                last_error.as_ref().map(|error| format!(" (last error: {error})")).unwrap_or_default()
            ),
        };
        ApiError::erasure_failed(&progress.waits_for, &cause)
    }
}

/// Lists a node whose round takes long. The surveys name the nodes that need further rounds.
fn report_node(progress: &mut EraseResponse, name: &str, response: Option<&EraseRoundResponse>) {
    let set = |names: &mut Vec<String>, is_listed: bool| {
        names.retain(|other| other != name);
        names.extend(is_listed.then(|| name.to_owned()));
        names.sort();
    };

    let is_running = response.is_none_or(|response| !response.has_ended);
    if is_running || progress.stage() == EraseStage::Files {
        set(&mut progress.waits_for, is_running);
    }
    let awaits_views = response.is_some_and(|response| response.awaits_views);
    set(&mut progress.open_views, is_running && awaits_views);
}

fn names(catalog: &Catalog, nodes: &[NodeId]) -> Vec<String> {
    let nodes = nodes.iter().filter_map(|node| catalog.nodes.get(node));
    nodes.map(|node| node.name.clone()).collect()
}

const fn stage_to_wire(stage: ErasureStage) -> EraseStage {
    match stage {
        ErasureStage::Keys => EraseStage::Keys,
        ErasureStage::History => EraseStage::History,
        ErasureStage::Logs => EraseStage::Logs,
        ErasureStage::Files => EraseStage::Files,
        ErasureStage::Check => EraseStage::Check,
        ErasureStage::Done => EraseStage::Done,
    }
}
