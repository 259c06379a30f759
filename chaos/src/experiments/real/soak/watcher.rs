//! Writes consecutive numbers to a key, and checks that a watch skips none of them without an error.

use std::sync::Arc;
use std::time::Duration;

use meridian_client::Keyspace;
use tokio::time::sleep;

use super::load_state::LoadState;

const KEY: &str = "feed";
const PAUSE: Duration = Duration::from_millis(100);

/// Writes in the first zone and watches in `zone`, until an event arrives after the end of the load.
pub(super) async fn run(
    name: &str,
    writer: Keyspace,
    reader: Keyspace,
    zone: usize,
    state: Arc<LoadState>,
) -> Result<String, String> {
    let describe = |text| format!("the watch of {name} in zone-{} {text}", zone + 1);
    tokio::select! {
        never = write(&writer, &state) => match never {},
        outcome = watch(&reader, zone, &state) => outcome.map(describe).map_err(describe),
    }
}

async fn write(keyspace: &Keyspace, state: &LoadState) -> std::convert::Infallible {
    let mut number = 0_u64;
    loop {
        let written = keyspace.put(KEY, number.to_be_bytes()).await;
        state.record(0, &written);
        number += u64::from(written.is_ok());
        sleep(PAUSE).await;
    }
}

async fn watch(keyspace: &Keyspace, zone: usize, state: &LoadState) -> Result<String, String> {
    let (mut events, mut restarts) = (0_u64, 0_u64);
    loop {
        let (mut changes, mut highest) = (keyspace.watch(KEY), None);
        while let Some(Ok(event)) = changes
            .next()
            .await
            .inspect(|event| state.record(zone, event))
        {
            let number = event
                .value
                .and_then(|value| value.first_chunk().copied())
                .ok_or("delivered a value that was never written")?;
            let number = u64::from_be_bytes(number);
            // A number repeats if its first write had an unknown outcome.
            if let Some(highest) = highest.filter(|highest| number > highest + 1) {
                return Err(format!(
                    "skipped from {highest} to {number} at {} s",
                    state.second()
                ));
            }

            (highest, events) = (highest.max(Some(number)), events + 1);
            if !state.is_running() {
                return Ok(format!(
                    "delivered {events} changes without a gap, and restarted after {restarts} errors"
                ));
            }
        }

        restarts += 1;
        sleep(10 * PAUSE).await;
    }
}
