//! Formats measurements as Markdown tables that can be pasted into the documentation.
#![expect(
    clippy::print_stdout,
    reason = "a command line tool reports on standard output"
)]

use std::time::Duration;

/// Prints a Markdown table, followed by an empty line.
pub(super) fn print<const N: usize>(head: [&str; N], rows: &[[String; N]]) {
    println!("| {} |", head.join(" | "));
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
pub(super) fn median_and_most(mut times: Vec<Duration>) -> String {
    times.sort();
    match (times.get(times.len() / 2), times.last()) {
        (Some(median), Some(most)) => format!("{} ({})", ms(*median), ms(*most)),
        (_, _) => "none".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_told_by_their_middle_and_their_worst() {
        let times = [3, 1, 250].map(Duration::from_millis).to_vec();
        assert_eq!(median_and_most(times), "3.0 ms (250 ms)");
        assert_eq!(median_and_most(Vec::new()), "none");
    }
}
