//! Explains a dependency cycle in text, as Jepsen's checker Elle does: lists its transactions and
//! the reason why each must precede the next.

use super::anomaly::{Anomaly, Finding};
use super::cycles::{Cycle, CycleStep};
use super::dependency_graph::{EdgeKind, EvidenceLayer};
use super::write_index::WriteIndex;

/// Converts a dependency cycle into a reportable anomaly that explains why each of its transactions
/// must precede the next.
pub(super) fn explain(cycle: &Cycle, index: &WriteIndex<'_>) -> Finding {
    let numbers: Vec<usize> = cycle.steps.iter().map(|step| step.from).collect();
    let names: Vec<String> = numbers.iter().map(|number| format!("T{number}")).collect();
    let first = names.first().cloned().unwrap_or_default();
    let message = format!("{} < {first}", names.join(" < "));
    let anomaly = Anomaly::Cycle(cycle.kind(), cycle.order());
    let reasons = cycle.steps.iter().map(|step| {
        format!(
            "T{} < T{}: {}",
            step.from,
            step.to,
            explain_step(step, index)
        )
    });
    index
        .finding(anomaly, &numbers, message)
        .with_details(reasons.collect())
}

fn explain_step(step: &CycleStep, index: &WriteIndex<'_>) -> String {
    let CycleStep {
        from,
        to,
        first,
        last,
        layer,
    } = step;
    let key = first.label.key.unwrap_or_default();
    let before = format_version(first.label.from);
    let after = format_version(last.label.to.or(first.label.to));
    let inferred = match layer {
        EvidenceLayer::Values | EvidenceLayer::Process => "",
        EvidenceLayer::Realtime => {
            " (order inferred from timing: the older value was visible before the newer write started)"
        }
        EvidenceLayer::Reads => {
            " (order inferred from timing: the older value was visible before the newer one was read)"
        }
    };
    match first.kind {
        EdgeKind::WriteWrite => {
            format!("T{from} wrote {before} to key {key} before T{to} wrote {after}{inferred}")
        }
        EdgeKind::WriteRead => format!("T{to} read {before} from key {key}, which T{from} wrote"),
        EdgeKind::ReadWrite => format!(
            "T{from} read {before} from key {key} and missed {after}, which T{to} wrote{inferred}"
        ),
        EdgeKind::Order | EdgeKind::PassThrough => explain_order(step, index),
    }
}

fn explain_order(step: &CycleStep, index: &WriteIndex<'_>) -> String {
    let CycleStep {
        from, to, layer, ..
    } = step;
    if *layer == EvidenceLayer::Process {
        return format!(
            "process {} started T{to} after T{from}",
            index.process(*from)
        );
    }
    format!(
        "T{from} finished at {} ns, before T{to} started at {} ns",
        index.ended_ns(*from).unwrap_or_default(),
        index.invoked_ns(*to)
    )
}

fn format_version(value: Option<u64>) -> String {
    value.map_or_else(|| "nothing".to_owned(), |value| value.to_string())
}
