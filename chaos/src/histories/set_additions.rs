//! Histories of the set workload: additions such as `:f :add, :value 5`, followed by a final read
//! such as `:f :read, :value [1 5]`.

use std::collections::BTreeSet;

use meridian_sim::serializability::OperationStatus;
use meridian_sim::serializability::anomaly::Finding;
use meridian_sim::serializability::sets::{self, SetAdd};

use super::HistoryError;
use super::edn::Edn;
use super::jepsen_log::{self, JepsenOperation};

/// The Jepsen function name (`:f`) of the operation that adds an element to the set.
pub const ADD: &str = "add";
/// The Jepsen function name (`:f`) of the operation that reads all elements of the set.
pub const READ: &str = "read";

/// Checks the additions in `entries` against the last acknowledged read.
///
/// That read should begin after every addition has completed; an addition that completes later
/// counts as having an unknown outcome. Returns `None` if there is no such read, because nothing
/// can be checked then.
pub fn check(entries: &[JepsenOperation]) -> Option<Vec<Finding>> {
    let has_function = |entry: &&JepsenOperation, function: &str| entry.function == function;
    let read = entries
        .iter()
        .filter(|entry| has_function(entry, READ) && entry.status == OperationStatus::Ok);
    let read = read.max_by_key(|entry| entry.invoke_ns)?;
    let elements: BTreeSet<u64> = read
        .response
        .as_sequence()?
        .iter()
        .filter_map(Edn::as_u64)
        .collect();
    let adds = entries.iter().filter(|entry| has_function(entry, ADD));
    let adds = adds.filter_map(|entry| {
        let is_late = entry.complete_ns.is_none_or(|end| end > read.invoke_ns);
        Some(SetAdd {
            element: entry.request.as_u64()?,
            status: match entry.status {
                OperationStatus::Ok if is_late => OperationStatus::Info,
                OperationStatus::Ok => OperationStatus::Ok,
                OperationStatus::Fail => OperationStatus::Fail,
                OperationStatus::Info => OperationStatus::Info,
            },
        })
    });
    Some(sets::find_anomalies(
        &adds.collect::<Vec<SetAdd>>(),
        &elements,
        read.complete_ns.unwrap_or_default(),
    ))
}

/// Parses a set history and checks it.
pub fn check_text(text: &str) -> Result<Vec<Finding>, HistoryError> {
    let entries = jepsen_log::read(text)?;
    check(&entries).ok_or_else(|| {
        HistoryError::at(
            text.lines().count(),
            "the history has no successful read of the set",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADD_THEN_READ: &str = "{:type :invoke, :f :add, :value 5, :process 0, :time 1, :index 0}\n\
                         {:type :ok, :f :add, :value 5, :process 0, :time 2, :index 1}\n\
                         {:type :invoke, :f :read, :value nil, :process 1, :time 3, :index 2}\n";

    #[test]
    fn acknowledged_element_must_be_in_the_last_read() {
        let finding_count = |read: &str| {
            let line =
                format!("{{:type :ok, :f :read, :value {read}, :process 1, :time 4, :index 3}}");
            check_text(&format!("{ADD_THEN_READ}{line}")).unwrap().len()
        };
        assert_eq!(finding_count("#{5}"), 0);
        assert_eq!(finding_count("[]"), 1);
    }

    #[test]
    fn history_without_a_successful_read_is_an_error() {
        assert!(check_text(ADD_THEN_READ).is_err());
    }
}
