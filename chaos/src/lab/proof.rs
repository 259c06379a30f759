//! Formats the history that demonstrates a violation, converting the checkers' timestamps to the
//! time scale of the report.

/// Returns `lines` with every timestamp in nanoseconds replaced by the seconds since the start of
/// the load, at `begin_ns`.
pub(super) fn proof<'a>(lines: impl Iterator<Item = &'a String>, begin_ns: u64) -> Vec<String> {
    lines.map(|line| told(line, begin_ns)).collect()
}

fn told(line: &str, begin_ns: u64) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let mut told = Vec::new();
    let mut rest = words.iter().peekable();
    while let Some(word) = rest.next() {
        let unit = rest.next_if(|next| next.trim_end_matches([',', ';', '.']) == "ns");
        match (unit, word.parse::<u64>()) {
            (Some(unit), Ok(ns)) => {
                let ms = ns.saturating_sub(begin_ns) / 1_000_000;
                let seconds = format!("{}.{:03}", ms / 1_000, ms % 1_000);
                told.extend([seconds, unit.replace("ns", "s")]);
            }
            (unit, _) => {
                told.push((*word).to_owned());
                told.extend(unit.map(|unit| (*unit).to_owned()));
            }
        }
    }
    told.join(" ")
}

#[cfg(test)]
mod tests {
    use super::told;

    #[test]
    fn times_are_those_of_the_report_and_the_rest_stays() {
        let line = "get of c7-62, called at 12004014058 ns, returned at 12104382656 ns";
        let expected = "get of c7-62, called at 9.004 s, returned at 9.104 s";
        assert_eq!(told(line, 3_000_000_000), expected);
        for line in ["", "it may have held c7-65", "of 12 and ns", "ns 5 ns"] {
            let same = line.replace("5 ns", "0.000 s");
            assert_eq!(told(line, 0), same);
        }
    }
}
