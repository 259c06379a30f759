//! Formats measurements as Markdown tables that can be pasted into the documentation.
#![expect(
    clippy::print_stdout,
    reason = "a command line tool reports on standard output"
)]

use std::time::Duration;

/// Prints a Markdown table, followed by an empty line.
pub(super) fn print<const N: usize>(header: [&str; N], rows: &[[String; N]]) {
    println!("| {} |", header.join(" | "));
    println!("|{}", "---|".repeat(N));
    for row in rows {
        println!("| {} |", row.join(" | "));
    }
    println!();
}

/// Formats a duration in milliseconds, with one decimal place if it is below 10 ms.
pub(super) fn ms(time: Duration) -> String {
    let ms = time.as_secs_f64() * 1000.0;
    if ms < 10.0 {
        format!("{ms:.1} ms")
    } else {
        format!("{ms:.0} ms")
    }
}

/// Formats the median of `times`, followed by the maximum in parentheses.
pub(super) fn median_and_max(mut times: Vec<Duration>) -> String {
    times.sort();
    match (times.get(times.len() / 2), times.last()) {
        (Some(median), Some(max)) => format!("{} ({})", ms(*median), ms(*max)),
        (_, _) => "none".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_as_median_and_maximum() {
        let times = [3, 1, 250].map(Duration::from_millis).to_vec();
        assert_eq!(median_and_max(times), "3.0 ms (250 ms)");
        assert_eq!(median_and_max(Vec::new()), "none");
    }
}
