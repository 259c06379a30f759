//! The `Erasures` service, which streams the progress of an erasure to its client.

use std::time::Duration;

use meridian_core::Error;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::catalog::users::Permission;
use meridian_core::error::EffectStatus;
use meridian_core::limits::KEY_SIZE_BYTES_MAX;
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::erasures_server::Erasures;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::to_status;
use crate::access::Principal;
use crate::api_error::ApiError;
use crate::erasure::Coordinator;
use crate::service::AdminService;
use crate::service::keyspace_lookup::find_scope;

/// The longest interval between two messages, by which a client notices a failed node.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

type ResponseSender = mpsc::Sender<Result<pb::EraseResponse, Status>>;

#[tonic::async_trait]
impl Erasures for AdminService {
    type EraseStream = ReceiverStream<Result<pb::EraseResponse, Status>>;

    async fn erase(
        &self,
        request: Request<pb::EraseRequest>,
    ) -> Result<Response<Self::EraseStream>, Status> {
        if request.get_ref().keyspace.is_empty() {
            return Err(to_status(ApiError::missing("keyspace")));
        }
        self.authorize_keyspace(&request, Permission::Admin, &request.get_ref().keyspace)?;
        let principal = request.extensions().get::<Principal>();
        let who = principal
            .map(|principal| principal.caller().to_string())
            .unwrap_or_default();
        let request = request.into_inner();
        let coordinator = self.start_erasure(&request).map_err(to_status)?;

        let (sender, receiver) = mpsc::channel(1);
        let closing = self.calls.status.lifecycle.watch_closing();
        tokio::spawn(async move {
            let outcome = run(coordinator, &sender, closing).await;
            let result = outcome.as_ref().map_or_else(ApiError::reason, |_| "ok");
            let change = format!("prefix {}", request.prefix.escape_ascii());
            tracing::info!(target: "audit", %who, what = "EraseEnd", on = request.keyspace, result, change);

            // The client may have left.
            drop(sender.send(outcome.map_err(to_status)).await);
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

impl AdminService {
    fn start_erasure(&self, request: &pb::EraseRequest) -> Result<Coordinator, ApiError> {
        let length = request.prefix.len();
        if length == 0 {
            let message = "the prefix must not be empty; to erase all keys, delete the keyspace";
            return Err(ApiError::invalid("INVALID_ARGUMENT", message));
        }
        if length > KEY_SIZE_BYTES_MAX {
            return Err(ApiError::too_large(
                "KEY_TOO_LARGE",
                "the prefix",
                length,
                KEY_SIZE_BYTES_MAX,
            ));
        }

        let catalog = self.calls.cluster.catalog();
        let keyspace = find_scope(&self.calls, &catalog, &request.keyspace)?.keyspace;
        if catalog.level < FeatureLevel::ERASURE {
            let message = "an erasure needs a finished upgrade; upgrade every node, and run kv upgrade finish";
            let error = ApiError::from_core(Error::NodesBehind { nodes: Vec::new() });
            return Err(error.with_message(message.to_owned()));
        }
        Ok(Coordinator::new(
            &self.eraser,
            keyspace,
            request.prefix.clone(),
        ))
    }
}

/// Runs an erasure until it ends, its client leaves, or the node shuts down.
async fn run(
    coordinator: Coordinator,
    sender: &ResponseSender,
    mut closing: watch::Receiver<bool>,
) -> Result<pb::EraseResponse, ApiError> {
    let mut progress = coordinator.watch_progress();
    let report = async {
        loop {
            let message = progress.borrow().clone();
            let stage = message.stage;
            if sender.send(Ok(message)).await.is_err() {
                return;
            }
            // The message is repeated even if the stage stays.
            drop(
                timeout(
                    PROGRESS_INTERVAL,
                    progress.wait_for(|now| now.stage != stage),
                )
                .await,
            );
        }
    };

    tokio::select! {
        biased;
        outcome = Box::pin(coordinator.run()) => outcome,
        () = report => Err(ApiError::erasure_failed(&[], "the client has left")),
        _ = closing.wait_for(|closing| *closing) => Err(ApiError::draining().with_effect(EffectStatus::Unknown)),
    }
}
