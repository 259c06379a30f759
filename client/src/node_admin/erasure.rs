//! The call that erases a prefix. It lasts as long as the erasure, and the node reports its progress.

use std::time::Duration;

use meridian_proto::admin::v1::erasures_client::ErasuresClient;
use meridian_proto::admin::v1::{EraseRequest, EraseResponse, EraseStage};
use tonic::Streaming;

use super::NodeAdmin;
use crate::connection::link;
use crate::values::error::Error;

/// The node sends a message every second. It counts as failed after this silence, plus the timeout of a call.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// A running erasure. Dropping it stops the erasure, which may then have deleted only some keys.
#[derive(Debug)]
pub struct RunningErasure {
    messages: Streaming<EraseResponse>,
    addr: String,
    timeout: Duration,
    is_done: bool,
}

impl NodeAdmin {
    /// Starts to delete the keys with a prefix in every zone, and to remove their names and values from every node.
    /// The writers of these keys must have stopped. It is safe to repeat an erasure that has failed.
    pub async fn erase(&self, request: EraseRequest) -> Result<RunningErasure, Error> {
        let start = || {
            let (mut client, request) =
                (ErasuresClient::new(self.channel.clone()), request.clone());
            self.invoke(Box::pin(async move { client.erase(request).await }))
        };
        Ok(RunningErasure {
            messages: self.with_retries(start).await?,
            addr: self.addr.clone(),
            timeout: self.timeout + SILENCE_MAX,
            is_done: false,
        })
    }
}

impl RunningErasure {
    /// Waits for the next report. Returns `None` only after the report that the erasure has succeeded.
    pub async fn next(&mut self) -> Result<Option<EraseResponse>, Error> {
        if self.is_done {
            return Ok(None);
        }

        match tokio::time::timeout(self.timeout, self.messages.message()).await {
            Ok(Ok(Some(progress))) => {
                self.is_done = progress.stage() == EraseStage::Done;
                Ok(Some(progress))
            }
            Ok(Err(status)) => Err(link::status_to_error(&self.addr, &status)),
            Ok(Ok(None)) | Err(_) => Err(Error::outcome_unknown(format!(
                "{} has stopped reporting on the erasure; repeat the erasure",
                self.addr
            ))),
        }
    }
}
