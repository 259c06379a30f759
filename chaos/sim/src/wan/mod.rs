//! `kv-chaos wan`: three deterministic experiments on simulated wide-area links.
//!
//! * `latency`: `sync` writes and linearizable reads from every zone, with each lease setting.
//! * `busy_link`: `sync` writes while other traffic fills a narrow link.
//! * `regions`: the traffic and lag of `async` replication between seven zones on three continents.

pub mod busy_link;
pub mod latency;
pub mod regions;
pub mod requests;

use meridian_core::catalog::Mode;
use meridian_core::catalog::wan_settings::ReadLeases;
use meridian_core::config::InjectedBugs;

use crate::scenario::Topology;

/// Runs all experiments, and returns their results as the lines of Markdown tables.
pub fn report() -> Result<Vec<String>, String> {
    let header = |titles: &str| {
        [
            format!("| {titles} |"),
            format!("{}|", "|---".repeat(titles.split('|').count())),
        ]
    };
    let mut lines = Vec::from(header(
        "Read leases | Put from z1 / z2 / z3 (ms) | Linearizable get (ms)",
    ));
    for leases in ReadLeases::ALL {
        let result = latency::measure(Topology::THREE_BY_ONE, leases)?;
        let [put, get] = [result.put_ms, result.get_ms].map(|ms| {
            ms.iter()
                .map(u64::to_string)
                .collect::<Vec<_>>()
                .join(" / ")
        });
        lines.push(format!("| {} | {put} | {get} |", leases.name()));
    }
    lines.push(String::new());
    lines.extend(header("Import at 5 Mbit/s into | Sync puts | Failed | Slowest (ms) | Elections | Import replicated (ms) | Bytes sent (% of import)"));
    for mode in [Mode::Async, Mode::Snapshot, Mode::Sync] {
        let busy_link::BusyLinkResult {
            puts,
            failed,
            slowest_ms,
            elections,
            import_ms,
            sent_percent,
        } = busy_link::measure(mode, InjectedBugs::default())?;
        lines.push(format!("| {} | {puts} | {failed} | {slowest_ms} | {elections} | {import_ms} | {sent_percent} |", mode.name()));
    }
    lines.push(String::new());
    lines.extend(header("Seven zones | Replicated bytes between regions per write | All bytes per write | Median lag (ms) | Maximum lag (ms)"));
    for (label, has_regions) in [("without regions", false), ("with regions", true)] {
        let regions::RegionsResult {
            effect_bytes,
            total_bytes,
            median_lag_ms,
            max_lag_ms,
        } = regions::measure(has_regions)?;
        lines.push(format!(
            "| {label} | {effect_bytes} | {total_bytes} | {median_lag_ms} | {max_lag_ms} |"
        ));
    }
    Ok(lines)
}
