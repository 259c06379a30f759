//! Explains a cycle in text, as Elle does: lists its transactions and the reason why each must
//! precede the next.

use super::cycles::{Cycle, Step};
use super::finding::{Anomaly, Finding};
use super::graph::{Kind, Layer};
use super::known::Known;

/// Converts a cycle into a finding with an explanation of each step.
pub(super) fn explain(cycle: &Cycle, known: &Known<'_>) -> Finding {
    let numbers: Vec<usize> = cycle.steps.iter().map(|step| step.from).collect();
    let names: Vec<String> = numbers.iter().map(|number| format!("T{number}")).collect();
    let first = names.first().cloned().unwrap_or_default();
    let message = format!("{} < {first}", names.join(" < "));
    let anomaly = Anomaly::Cycle(cycle.shape(), cycle.order());
    let reasons = cycle
        .steps
        .iter()
        .map(|step| format!("T{} < T{}: {}", step.from, step.to, reason(step, known)));
    known
        .finding(anomaly, &numbers, message)
        .with(reasons.collect())
}

fn reason(step: &Step, known: &Known<'_>) -> String {
    let Step {
        from,
        to,
        first,
        last,
        layer,
    } = step;
    let key = first.why.key.unwrap_or_default();
    let before = version(first.why.from);
    let after = version(last.why.to.or(first.why.to));
    let inferred = match layer {
        Layer::Values | Layer::Process => "",
        Layer::Realtime => {
            " (order inferred from timing: the older value was visible before the newer write started)"
        }
        Layer::Reads => {
            " (order inferred from timing: the older value was visible before the newer one was read)"
        }
    };
    match first.kind {
        Kind::Ww => {
            format!("T{from} wrote {before} to key {key} before T{to} wrote {after}{inferred}")
        }
        Kind::Wr => format!("T{to} read {before} from key {key}, which T{from} wrote"),
        Kind::Rw => format!(
            "T{from} read {before} from key {key} and missed {after}, which T{to} wrote{inferred}"
        ),
        Kind::Order | Kind::Pass => order(step, known),
    }
}

fn order(step: &Step, known: &Known<'_>) -> String {
    let Step {
        from, to, layer, ..
    } = step;
    if *layer == Layer::Process {
        return format!(
            "process {} started T{to} after T{from}",
            known.process(*from)
        );
    }
    format!(
        "T{from} finished at {} ns, before T{to} started at {} ns",
        known.ended_ns(*from).unwrap_or_default(),
        known.invoked_ns(*to)
    )
}

fn version(value: Option<u64>) -> String {
    value.map_or_else(|| "nothing".to_owned(), |value| value.to_string())
}
