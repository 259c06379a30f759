//! A retry loop for the setup and the final reads of workloads, which must succeed even while
//! faults are being injected.

use std::time::{Duration, Instant};

use meridian_client::Error;

/// How long a call before or after the workload is retried.
const RETRY_TIMEOUT: Duration = Duration::from_mins(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Retries `call` until it succeeds or `RETRY_TIMEOUT` has passed. The call must be safe to repeat.
pub(super) async fn with_retries<T, F>(mut call: impl FnMut() -> F) -> Result<T, String>
where
    F: Future<Output = Result<T, Error>>,
{
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match call().await {
            Ok(response) => return Ok(response),
            Err(error) if Instant::now() >= deadline => return Err(error.to_string()),
            Err(_transient) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}
