//! Checks the bank workload, in which transfers move money between accounts but never create or
//! destroy it.
//!
//! Every read of all accounts must return the same total and no negative balance. If each transfer
//! also writes a receipt record, the final state is checked too: every acknowledged transfer has a
//! receipt, no failed transfer has one, and applying the transfers that have receipts to the
//! initial balances gives the final balances.

use std::collections::{BTreeMap, BTreeSet};

use super::anomaly::{Anomaly, Finding};
use super::history_model::OperationStatus;

/// The maximum number of findings reported for each kind of anomaly.
const FINDINGS_MAX: usize = 5;

/// A read of all accounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BankRead {
    /// When the response arrived.
    pub complete_ns: u64,
    /// The balance of each account.
    pub balances: BTreeMap<u64, i64>,
}

/// A transfer of money between two accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The unique number of the transfer. It also identifies the transfer's receipt, a record that
    /// is written in the same transaction.
    pub number: u64,
    /// The account that is debited.
    pub from: u64,
    /// The account that is credited.
    pub to: u64,
    /// The amount transferred.
    pub amount: i64,
    /// The outcome of the transfer.
    pub status: OperationStatus,
}

/// The account balances at the end of a run, and the receipts (records written by each transfer)
/// that show which transfers took effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinalBankState {
    /// When the state was read.
    pub at_ns: u64,
    /// The final balance of each account.
    pub balances: BTreeMap<u64, i64>,
    /// The numbers of the transfers whose receipt record exists, which shows that they took effect.
    pub receipts: BTreeSet<u64>,
}

/// The initial balance of each account, by account number.
pub type InitialBalances = BTreeMap<u64, i64>;

/// Checks that every read returns all accounts, the correct total and no negative balance.
pub fn check_reads(initial: &InitialBalances, reads: &[BankRead]) -> Vec<Finding> {
    let total: i64 = initial.values().sum();
    let changed = reads
        .iter()
        .filter_map(|read| check_total(initial, total, read));
    let negative = reads.iter().filter_map(check_negative);
    changed
        .take(FINDINGS_MAX)
        .chain(negative.take(FINDINGS_MAX))
        .collect()
}

fn check_total(initial: &InitialBalances, total: i64, read: &BankRead) -> Option<Finding> {
    let sum: i64 = read.balances.values().sum();
    let is_complete = read.balances.keys().eq(initial.keys());
    if is_complete && sum == total {
        return None;
    }
    let message = format!(
        "a read returned {} of {} accounts with a total balance of {sum}; expected all accounts and a total of {total}",
        read.balances.len(),
        initial.len()
    );
    Some(Finding::new(
        Anomaly::TotalChanged,
        read.complete_ns,
        message,
    ))
}

fn check_negative(read: &BankRead) -> Option<Finding> {
    let (account, balance) = read.balances.iter().find(|(_, balance)| **balance < 0)?;
    let message = format!("account {account} has the negative balance {balance}");
    Some(Finding::new(
        Anomaly::NegativeBalance,
        read.complete_ns,
        message,
    ))
}

/// Checks that the final state is the result of applying the transfers to the initial balances.
pub fn check_final_state(
    initial: &InitialBalances,
    transfers: &[Transfer],
    state: &FinalBankState,
) -> Vec<Finding> {
    let mut findings = check_receipts(transfers, state);
    let mut expected = initial.clone();
    for transfer in transfers
        .iter()
        .filter(|transfer| state.receipts.contains(&transfer.number))
    {
        *expected.entry(transfer.from).or_default() -= transfer.amount;
        *expected.entry(transfer.to).or_default() += transfer.amount;
    }
    let differing = expected
        .iter()
        .filter(|(account, balance)| state.balances.get(account) != Some(balance));
    for (account, balance) in differing.take(FINDINGS_MAX) {
        let actual = state.balances.get(account);
        let message = format!(
            "account {account} has balance {actual:?}, but the recorded transfers add up to {balance}"
        );
        findings.push(Finding::new(Anomaly::TransferLost, state.at_ns, message));
    }
    findings
}

fn check_receipts(transfers: &[Transfer], state: &FinalBankState) -> Vec<Finding> {
    let statuses: BTreeMap<u64, OperationStatus> = transfers
        .iter()
        .map(|transfer| (transfer.number, transfer.status))
        .collect();
    let lost = statuses.iter().filter(|(number, status)| {
        **status == OperationStatus::Ok && !state.receipts.contains(number)
    });
    let lost = lost.map(|(number, _)| {
        format!("transfer {number} was acknowledged, but its record is missing")
    });
    let unexpected = state.receipts.iter().filter(|number| {
        let status = statuses.get(number);
        status.is_none_or(|status| *status == OperationStatus::Fail)
    });
    let unexpected = unexpected
        .map(|number| format!("transfer {number} failed or was never sent, but its record exists"));
    let messages = lost.take(FINDINGS_MAX).chain(unexpected.take(FINDINGS_MAX));
    messages
        .map(|message| Finding::new(Anomaly::TransferLost, state.at_ns, message))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn balances(amounts: &[i64]) -> BTreeMap<u64, i64> {
        (0..).zip(amounts.iter().copied()).collect()
    }

    fn transfer(number: u64, amount: i64, status: OperationStatus) -> Transfer {
        Transfer {
            number,
            from: 0,
            to: 1,
            amount,
            status,
        }
    }

    fn read_anomalies(amounts: &[i64]) -> Vec<&'static str> {
        let read = BankRead {
            complete_ns: 5,
            balances: balances(amounts),
        };
        let found = check_reads(&balances(&[10, 10]), &[read]);
        found.iter().map(|finding| finding.anomaly.name()).collect()
    }

    fn final_anomalies(
        transfers: &[Transfer],
        amounts: &[i64],
        receipts: &[u64],
    ) -> Vec<&'static str> {
        let state = FinalBankState {
            at_ns: 9,
            balances: balances(amounts),
            receipts: receipts.iter().copied().collect(),
        };
        let found = check_final_state(&balances(&[10, 10]), transfers, &state);
        found.iter().map(|finding| finding.anomaly.name()).collect()
    }

    #[test]
    fn read_must_return_all_accounts_the_correct_total_and_no_negative_balance() {
        assert!(read_anomalies(&[3, 17]).is_empty());
        assert_eq!(read_anomalies(&[3, 16]), ["total-changed"]);
        assert_eq!(read_anomalies(&[20]), ["total-changed"]);
        assert_eq!(read_anomalies(&[-1, 21]), ["negative-balance"]);
    }

    #[test]
    fn acknowledged_transfer_must_have_a_receipt_and_change_the_balances() {
        let done = [transfer(1, 4, OperationStatus::Ok)];
        assert!(final_anomalies(&done, &[6, 14], &[1]).is_empty());
        assert_eq!(final_anomalies(&done, &[10, 10], &[]), ["transfer-lost"]);
        assert_eq!(
            final_anomalies(&done, &[10, 10], &[1]),
            ["transfer-lost", "transfer-lost"]
        );
    }

    #[test]
    fn transfer_with_unknown_outcome_may_have_a_receipt_but_a_failed_one_may_not() {
        assert!(
            final_anomalies(&[transfer(1, 4, OperationStatus::Info)], &[6, 14], &[1]).is_empty()
        );
        assert!(
            final_anomalies(&[transfer(1, 4, OperationStatus::Info)], &[10, 10], &[]).is_empty()
        );
        assert_eq!(
            final_anomalies(&[transfer(1, 4, OperationStatus::Fail)], &[6, 14], &[1]),
            ["transfer-lost"]
        );
    }
}
