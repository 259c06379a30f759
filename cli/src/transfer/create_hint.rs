//! Mentions `--create` to a user who imports a large file into an empty keyspace.

use std::time::Duration;

use meridian_client::Client;

use super::source::ValidationSummary;
use crate::commands::keyspaces::has_no_keys;
use crate::output_streams::OutputStreams;

/// The size from which an import by puts takes several seconds.
const LARGE_RECORDS: u64 = 100_000;
const LARGE_BYTES: u64 = 32 << 20;

/// A hint must not delay the import noticeably.
const SCAN_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn print(
    out: &mut OutputStreams,
    client: &Client,
    keyspace: &str,
    input: &ValidationSummary,
) {
    if input.records < LARGE_RECORDS && input.bytes < LARGE_BYTES {
        return;
    }

    // A failed scan is not a problem of the import: its user may have only the permission to write.
    if matches!(
        tokio::time::timeout(SCAN_TIMEOUT, has_no_keys(client)).await,
        Ok(Ok(true))
    ) {
        out.hint(&format!(
            "note: keyspace {keyspace} is empty. `kv import --create -k NAME` loads a file into a new keyspace several times faster"
        ));
    }
}
