//! Formats a counterexample (the operations that demonstrate a violated guarantee) for the report,
//! converting its timestamps to seconds since the start of the load.

/// Returns `lines` with every timestamp in nanoseconds replaced by the seconds since `begin_ns`,
/// the time at which the workload started.
pub(super) fn format_counterexample<'a>(
    lines: impl Iterator<Item = &'a String>,
    begin_ns: u64,
) -> Vec<String> {
    lines
        .map(|line| convert_timestamps(line, begin_ns))
        .collect()
}

fn convert_timestamps(line: &str, begin_ns: u64) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let mut converted = Vec::new();
    let mut rest = words.iter().peekable();
    while let Some(word) = rest.next() {
        let unit = rest.next_if(|next| next.trim_end_matches([',', ';', '.']) == "ns");
        match (unit, word.parse::<u64>()) {
            (Some(unit), Ok(ns)) => {
                let ms = ns.saturating_sub(begin_ns) / 1_000_000;
                let seconds = format!("{}.{:03}", ms / 1_000, ms % 1_000);
                converted.extend([seconds, unit.replace("ns", "s")]);
            }
            (unit, _) => {
                converted.push((*word).to_owned());
                converted.extend(unit.map(|unit| (*unit).to_owned()));
            }
        }
    }
    converted.join(" ")
}

#[cfg(test)]
mod tests {
    use super::convert_timestamps;

    #[test]
    fn timestamps_are_converted_and_other_text_is_unchanged() {
        let line = "get of c7-62, called at 12004014058 ns, returned at 12104382656 ns";
        let expected = "get of c7-62, called at 9.004 s, returned at 9.104 s";
        assert_eq!(convert_timestamps(line, 3_000_000_000), expected);
        for line in ["", "it may have held c7-65", "of 12 and ns", "ns 5 ns"] {
            let expected_line = line.replace("5 ns", "0.000 s");
            assert_eq!(convert_timestamps(line, 0), expected_line);
        }
    }
}
