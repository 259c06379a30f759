//! Jepsen histories of the bank workload, in which clients move money between accounts. Each
//! transfer also writes a receipt, a record that proves that it took effect. There are three
//! operations:
//!
//! * a transfer: `:f :transfer, :value {:from 1, :to 2, :amount 5, :receipt 7}`;
//! * a read of all balances: `:f :read, :value {0 10, 1 11}`;
//! * a final read of all receipts: `:f :receipts, :value [7 …]`.

use std::collections::{BTreeMap, BTreeSet};

use meridian_sim::serializability::OperationStatus;
use meridian_sim::serializability::anomaly::Finding;
use meridian_sim::serializability::bank::{
    self, BankRead, FinalBankState, InitialBalances, Transfer,
};

use super::HistoryError;
use super::edn::Edn;
use super::jepsen_log::{self, JepsenOperation};

/// The Jepsen function name (`:f`) of the operation that moves money between two accounts.
pub const TRANSFER: &str = "transfer";
/// The Jepsen function name (`:f`) of the operation that reads all accounts.
pub const READ: &str = "read";
/// The Jepsen function name (`:f`) of the final operation, which lists the receipts (the records
/// that transfers write when they take effect) after all other operations have ended.
pub const RECEIPTS: &str = "receipts";

/// Encodes a transfer as the `:value` field of its invocation line in a Jepsen history.
pub fn encode_transfer(transfer: &Transfer) -> Edn {
    let field = |name: &str, value: Edn| (Edn::keyword(name), value);
    Edn::Map(vec![
        field("from", Edn::int(transfer.from)),
        field("to", Edn::int(transfer.to)),
        field("amount", Edn::Int(transfer.amount)),
        field("receipt", Edn::int(transfer.number)),
    ])
}

/// Encodes account balances as the `:value` field of a read in a Jepsen history.
pub fn encode_balances(balances: &BTreeMap<u64, i64>) -> Edn {
    let entries = balances.iter();
    Edn::Map(
        entries
            .map(|(account, balance)| (Edn::int(*account), Edn::Int(*balance)))
            .collect(),
    )
}

fn decode_balances(value: &Edn) -> Option<BTreeMap<u64, i64>> {
    let Edn::Map(entries) = value else {
        return None;
    };
    let balances = entries.iter().map(|(account, balance)| match balance {
        Edn::Int(balance) => Some((account.as_u64()?, *balance)),
        Edn::Nil
        | Edn::Bool(_)
        | Edn::Keyword(_)
        | Edn::Text(_)
        | Edn::Sequence(_)
        | Edn::Map(_) => None,
    });
    balances.collect()
}

fn decode_transfer(entry: &JepsenOperation) -> Option<Transfer> {
    let number = |name: &str| entry.request.get(name).and_then(Edn::as_u64);
    Some(Transfer {
        number: number("receipt")?,
        from: number("from")?,
        to: number("to")?,
        amount: i64::try_from(number("amount")?).ok()?,
        status: entry.status,
    })
}

/// Checks a bank history. The first read provides the opening balances.
pub fn check(entries: &[JepsenOperation]) -> Vec<Finding> {
    let acknowledged = |function: &'static str| {
        let matching = entries
            .iter()
            .filter(move |entry| entry.function == function);
        matching.filter(|entry| entry.status == OperationStatus::Ok)
    };
    let mut reads: Vec<BankRead> = acknowledged(READ).filter_map(decode_read).collect();
    reads.sort_by_key(|read| read.complete_ns);
    let (Some(first), Some(last)) = (reads.first(), reads.last()) else {
        return Vec::new();
    };
    let opening: InitialBalances = first.balances.clone();
    let mut findings = bank::check_reads(&opening, &reads);
    let receipts = acknowledged(RECEIPTS)
        .next_back()
        .and_then(|entry| entry.response.as_sequence());
    if let Some(receipts) = receipts {
        let state = FinalBankState {
            at_ns: last.complete_ns,
            balances: last.balances.clone(),
            receipts: receipts
                .iter()
                .filter_map(Edn::as_u64)
                .collect::<BTreeSet<u64>>(),
        };
        let transfers = entries.iter().filter(|entry| entry.function == TRANSFER);
        let transfers: Vec<Transfer> = transfers.filter_map(decode_transfer).collect();
        findings.extend(bank::check_final_state(&opening, &transfers, &state));
    }
    findings
}

fn decode_read(entry: &JepsenOperation) -> Option<BankRead> {
    Some(BankRead {
        complete_ns: entry.complete_ns?,
        balances: decode_balances(&entry.response)?,
    })
}

/// Parses a bank history and checks it.
pub fn check_text(text: &str) -> Result<Vec<Finding>, HistoryError> {
    Ok(check(&jepsen_log::read(text)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(last: &str, receipts: &str) -> String {
        let lines = [
            ("invoke", "read", "nil".to_owned()),
            ("ok", "read", "{0 10, 1 10}".to_owned()),
            (
                "invoke",
                "transfer",
                "{:from 0, :to 1, :amount 4, :receipt 7}".to_owned(),
            ),
            (
                "ok",
                "transfer",
                "{:from 0, :to 1, :amount 4, :receipt 7}".to_owned(),
            ),
            ("invoke", "read", "nil".to_owned()),
            ("ok", "read", last.to_owned()),
            ("invoke", "receipts", "nil".to_owned()),
            ("ok", "receipts", receipts.to_owned()),
        ];
        let lines = (0..).zip(lines).map(|(time, (kind, function, value))| {
            format!("{{:type :{kind}, :f :{function}, :value {value}, :process 0, :time {time}, :index {time}}}")
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    fn anomaly_names(last: &str, receipts: &str) -> Vec<&'static str> {
        let findings = check_text(&history(last, receipts)).unwrap();
        findings
            .iter()
            .map(|finding| finding.anomaly.name())
            .collect()
    }

    #[test]
    fn balances_that_match_the_receipts_pass() {
        assert!(anomaly_names("{0 6, 1 14}", "[7]").is_empty());
    }

    #[test]
    fn lost_money_and_lost_transfers_are_detected() {
        assert!(anomaly_names("{0 6, 1 10}", "[7]").contains(&"total-changed"));
        assert_eq!(anomaly_names("{0 10, 1 10}", "[]"), ["transfer-lost"]);
    }

    #[test]
    fn transfer_is_encoded_and_balances_round_trip() {
        let request = Transfer {
            number: 7,
            from: 0,
            to: 1,
            amount: 4,
            status: OperationStatus::Ok,
        };
        assert_eq!(
            encode_transfer(&request).to_string(),
            "{:from 0, :to 1, :amount 4, :receipt 7}"
        );
        assert_eq!(
            decode_balances(&encode_balances(&BTreeMap::from([(3, -4)]))),
            Some(BTreeMap::from([(3, -4)]))
        );
    }
}
