//! Keeps cluster time in a file. A node that restarts without reaching a majority continues from that time,
//! which has certainly passed, and can therefore still expire versions (`docs/internals/clocks.md`).
//!
//! The file has the time in milliseconds and its bitwise complement, each as eight big-endian bytes. It is
//! overwritten in place and never synced, because any earlier time is a valid bound too.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::ClusterState;
use crate::support::task::AbortOnDrop;

/// The interval between two writes. After a restart, old versions expire up to this much later.
const WRITE_INTERVAL: Duration = Duration::from_secs(2);

/// Continues from the time in `path`, and starts the task that updates the file. It runs until the returned
/// handle is dropped.
pub fn spawn(path: PathBuf, cluster: &Arc<ClusterState>) -> AbortOnDrop {
    match read(&path) {
        Ok(Some(stored_ms)) => cluster.clock.resume_from(stored_ms),
        Ok(None) => {}
        Err(error) => tracing::warn!(
            path = %path.display(),
            %error,
            "cannot read the stored cluster time; existing keys expire only once a majority of the nodes is reachable"
        ),
    }
    AbortOnDrop(tokio::spawn(update(path.into(), Arc::clone(cluster))))
}

async fn update(path: Arc<Path>, cluster: Arc<ClusterState>) {
    let mut has_failed = false;
    loop {
        if let Some(time_ms) = cluster.clock.time_to_store_ms() {
            let file = Arc::clone(&path);
            let written = tokio::task::spawn_blocking(move || write(&file, time_ms)).await;
            let error = written.map_or_else(|error| Some(error.into()), Result::err);

            if !std::mem::replace(&mut has_failed, error.is_some())
                && let Some(error) = error
            {
                tracing::warn!(path = %path.display(), %error, "cannot store the cluster time");
            }
        }
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}

fn encode(time_ms: u64) -> Vec<u8> {
    [time_ms, !time_ms].map(u64::to_be_bytes).concat()
}

fn read(path: &Path) -> io::Result<Option<u64>> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };

    let time_ms = bytes.first_chunk().copied().map(u64::from_be_bytes);
    let intact = time_ms.filter(|time_ms| encode(*time_ms) == bytes);
    intact
        .map(Some)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the file is damaged"))
}

fn write(path: &Path, time_ms: u64) -> io::Result<()> {
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    file.write_all_at(&encode(time_ms), 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_written_time_is_read_even_if_it_is_earlier() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("time");
        assert_eq!(read(&path).unwrap(), None);

        write(&path, 2_000).unwrap();
        write(&path, 1_000).unwrap();

        assert_eq!(read(&path).unwrap(), Some(1_000));
    }

    #[test]
    fn damaged_file_gives_no_time() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("time");
        let mut flipped = encode(1_000);
        flipped[1] ^= 1;

        for bytes in [flipped, vec![0; 16], Vec::new()] {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(read(&path).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}
