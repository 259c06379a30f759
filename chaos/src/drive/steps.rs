//! A retry loop for the setup and the final reads of workloads, which must succeed even while
//! faults are being injected.

use std::time::{Duration, Instant};

use meridian_client::Error;

/// How long a call before or after the workload is retried.
const TIMEOUT: Duration = Duration::from_mins(1);
const PAUSE: Duration = Duration::from_millis(100);

/// Retries `call` until it succeeds or `RETRY_TIMEOUT` has passed. The call must be safe to repeat.
pub(super) async fn patiently<T, F>(mut ask: impl FnMut() -> F) -> Result<T, String>
where
    F: Future<Output = Result<T, Error>>,
{
    let until = Instant::now() + TIMEOUT;
    loop {
        match ask().await {
            Ok(answer) => return Ok(answer),
            Err(error) if Instant::now() >= until => return Err(error.to_string()),
            Err(_disturbed) => tokio::time::sleep(PAUSE).await,
        }
    }
}
