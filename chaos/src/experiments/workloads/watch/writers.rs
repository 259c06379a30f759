//! The writers of the workload `watch`, which write consecutive numbers to their keys.

use std::time::Duration;

use meridian_client::{Client, Effect, WriteOptions};

use crate::experiments::workloads::stage::Stage;

/// The number of keys that each writer cycles through.
const KEYS_PER_WRITER: usize = 8;

/// The pause after a failed write, because the shard may have no leader.
const FAILURE_PAUSE: Duration = Duration::from_millis(20);

/// One key to which a writer writes the numbers 1, 2, …, with the last number that was
/// acknowledged.
struct KeyProgress {
    key: String,
    acknowledged: u64,
}

/// The final state of a key to which the numbers 1, 2, … were written: its name, its last
/// acknowledged number, and whether the next number may also have been written.
pub(super) type FinalKeyState = (String, u64, bool);

/// Writes consecutive numbers to this writer's keys until the stage stops, and returns the final state of every key that it used. A
/// key is abandoned after a write with an unknown outcome.
pub(super) async fn run_writer(name: u64, client: Client, stage: Stage) -> Vec<FinalKeyState> {
    let mut results = Vec::new();
    let mut key_count = 0_u64;
    let mut new_key = || {
        key_count += 1;
        KeyProgress {
            key: format!("watched-{name}-{key_count}"),
            acknowledged: 0,
        }
    };
    let mut keys: Vec<KeyProgress> = (0..KEYS_PER_WRITER).map(|_| new_key()).collect();
    let mut round = 0_usize;
    while !stage.is_stopped() {
        round = round.wrapping_add(1);
        let Some(current) = keys.get_mut(round % KEYS_PER_WRITER) else {
            break;
        };
        let number = current.acknowledged.saturating_add(1);
        let options = WriteOptions::default();
        let written = client.put(current.key.clone(), number.to_string(), &options);
        match stage.write(stage.home, Box::pin(written)).await {
            Ok(_) => {
                current.acknowledged = number;
                continue;
            }
            Err(error) if error.effect() == Effect::None => {}
            Err(_) => {
                let abandoned = std::mem::replace(current, new_key());
                results.push((abandoned.key, abandoned.acknowledged, true));
            }
        }
        tokio::time::sleep(FAILURE_PAUSE).await;
    }
    results.extend(
        keys.into_iter()
            .map(|current| (current.key, current.acknowledged, false)),
    );
    results
}
