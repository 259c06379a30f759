//! The descriptions of clients and slow requests that `kv`, the console and `SLOWLOG` share.

use meridian_proto::admin::v1::{ReportedClient, RequestPhase, SlowRequest};

/// Formats the phases that took at least 1 % of a request's time, the longest first.
pub fn format_phases(request: &SlowRequest) -> String {
    let mut phases: Vec<_> = request
        .phases
        .iter()
        .filter(|phase| phase.us > request.total_us / 100)
        .collect();
    phases.sort_by_key(|phase| std::cmp::Reverse(phase.us));

    let format = |phase: &RequestPhase| {
        let ms = phase.us as f64 / 1000.0;
        match &*phase.name {
            "forwarding" => format!("forwarding to {} {ms:.1} ms", request.forwarded_to),
            name => format!("{} {ms:.1} ms", name.replace('_', " ")),
        }
    };
    phases
        .into_iter()
        .map(format)
        .collect::<Vec<_>>()
        .join(", ")
}

/// Formats a client, such as `shop@192.0.2.7 (redis worker-1)`.
pub fn format_client(client: &ReportedClient) -> String {
    let at = if client.user.is_empty() { "" } else { "@" };
    let kind = format!("{} {}", client.protocol, client.name);
    format!(
        "{}{at}{} ({})",
        client.user,
        client.address,
        kind.trim_end()
    )
}
