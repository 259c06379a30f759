//! Measures the fdatasync latency of the disk that the nodes write to, with concurrent writers in
//! place of the nodes.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::latency::{self, LatencySummary};

/// Size of each append that precedes a measured fdatasync: approximately the bytes that one put
/// writes to a node's WAL.
const WRITE_BYTES: usize = 400;

/// The latency of an fdatasync that follows a small append.
#[derive(Debug, Serialize)]
pub(crate) struct FdatasyncStats {
    pub(crate) writers: usize,
    pub(crate) latency: LatencySummary,
}

/// Measures fdatasync latency for `duration`. The `writers` threads run concurrently, and each
/// appends to its own file in `dir`.
pub(crate) fn measure(
    dir: &Path,
    writers: usize,
    duration: Duration,
) -> Result<FdatasyncStats, String> {
    let measured: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..writers)
            .map(|number| {
                scope.spawn(move || {
                    append_and_sync(&dir.join(format!("fdatasync-{number}")), duration)
                })
            })
            .collect();
        threads
            .into_iter()
            .map(|writer| {
                writer
                    .join()
                    .map_err(|_panic| "a thread that measures fdatasync panicked".to_owned())
            })
            .collect()
    });
    let mut combined = latency::histogram();
    for histogram in measured {
        let histogram = histogram?.map_err(|error| format!("cannot measure fdatasync: {error}"))?;
        combined.add(histogram).map_err(|error| error.to_string())?;
    }
    Ok(FdatasyncStats {
        writers,
        latency: LatencySummary::from_histogram(&combined),
    })
}

fn append_and_sync(path: &Path, duration: Duration) -> std::io::Result<Histogram<u64>> {
    let mut histogram = latency::histogram();
    let mut file = File::create(path)?;
    let started = Instant::now();
    while started.elapsed() < duration {
        file.write_all(&[7; WRITE_BYTES])?;
        let before = Instant::now();
        file.sync_data()?;
        latency::record(&mut histogram, before.elapsed());
    }
    drop(file);
    std::fs::remove_file(path)?;
    Ok(histogram)
}
