//! The bank workload: transfers between accounts, and reads of all accounts. Each transfer also
//! writes a receipt (a key that records the transfer) in the same transaction.
//!
//! Most reads use a view, which blocks no other operation. Some reads are transactions that scan
//! the accounts, and these conflict with concurrent transfers. At the end, all accounts and
//! receipts are read from a single view.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meridian_client::{Error, KeyRange, ScanQuery, Txn as Attempt, TxnOptions, Versions, View};
use meridian_sim::rng::RandomDraws;
use meridian_sim::serializability::OperationStatus;
use meridian_sim::serializability::bank::Transfer;
use rand::rngs::SmallRng;

use super::retry::with_retries;
use super::session::{WorkloadSession, write_status};
use super::set::parse_key_number;
use super::workers::{self, Worker};
use crate::histories::bank_transfers::{self, READ, RECEIPTS, TRANSFER};
use crate::histories::edn::Edn;
use crate::histories::jepsen_log::{JepsenOperation, JepsenProcess};

/// The initial balance of each account.
const INITIAL_BALANCE: i64 = 100;
/// The maximum amount of one transfer.
const AMOUNT_MAX: u64 = 5;
/// The number of accounts that are created in one transaction.
const ACCOUNTS_PER_TXN: usize = 50;
const TXN_DURATION_MAX: Duration = Duration::from_secs(5);

/// The result of a run of the bank workload.
#[derive(Debug)]
pub struct BankRun {
    /// All operations, as history entries.
    pub entries: Vec<JepsenOperation>,
    /// The error of the final read of all accounts and transfer records, if that read failed.
    pub final_read_error: Option<String>,
}

/// The number of operations of one kind, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutcomeCounts {
    /// Operations that were acknowledged.
    pub ok: usize,
    /// Operations that definitely had no effect.
    pub fail: usize,
    /// Operations with an unknown outcome.
    pub info: usize,
}

impl BankRun {
    /// Returns the number of transfers, by outcome.
    pub fn transfers(&self) -> OutcomeCounts {
        self.count_outcomes(TRANSFER)
    }

    /// Returns the number of reads of all accounts, by outcome.
    pub fn reads(&self) -> OutcomeCounts {
        self.count_outcomes(READ)
    }

    fn count_outcomes(&self, function: &str) -> OutcomeCounts {
        let mut counts = OutcomeCounts::default();
        for entry in self
            .entries
            .iter()
            .filter(|entry| entry.function == function)
        {
            match entry.status {
                OperationStatus::Ok => counts.ok += 1,
                OperationStatus::Fail => counts.fail += 1,
                OperationStatus::Info => counts.info += 1,
            }
        }
        counts
    }
}

struct BankWorker {
    session: WorkloadSession,
    process: JepsenProcess,
    rng: SmallRng,
    next_transfer: Arc<AtomicU64>,
}

/// Runs the bank workload: creates the accounts, runs transfers and reads until `session` is
/// stopped, and finally reads all accounts and receipts.
pub async fn drive(session: &WorkloadSession) -> Result<BankRun, String> {
    create_accounts(session).await?;
    let clients = session.settings.clients;
    let auditor = JepsenProcess::first(clients, clients + 1);
    let mut entries = vec![audit(session, auditor).await?.0];
    let next_transfer = Arc::new(AtomicU64::new(1));
    let workers = (0..clients).map(|number| BankWorker {
        session: session.for_client(number),
        process: JepsenProcess::first(number, clients + 1),
        rng: session.streams().stream("bank", number),
        next_transfer: Arc::clone(&next_transfer),
    });
    entries.extend(workers::run(session, workers.collect()).await?);
    let final_audit = audit(session, auditor).await;
    let final_read_error = final_audit.as_ref().err().cloned();
    entries.extend(
        final_audit
            .into_iter()
            .flat_map(|(accounts, receipts)| [accounts, receipts]),
    );
    Ok(BankRun {
        entries,
        final_read_error,
    })
}

fn account_key(session: &WorkloadSession, number: u64) -> String {
    session.key("account", format_args!("{number:06}"))
}

/// Creates all accounts with their initial balance. A retry may overwrite the writes of an attempt
/// whose response was lost. This is harmless, because no transfers are running yet.
async fn create_accounts(session: &WorkloadSession) -> Result<(), String> {
    let accounts: Vec<u64> = (0..session.settings.accounts).collect();
    for batch in accounts.chunks(ACCOUNTS_PER_TXN) {
        with_retries(|| create_account_batch(session, batch)).await?;
    }
    Ok(())
}

async fn create_account_batch(session: &WorkloadSession, accounts: &[u64]) -> Result<(), Error> {
    let txn = session.client.begin(&TxnOptions::default());
    for number in accounts {
        txn.put(account_key(session, *number), INITIAL_BALANCE.to_string())?;
    }
    txn.commit().await.map(drop)
}

/// Reads all accounts and all receipts at one point in time. Returns one history entry for the
/// accounts and one for the receipts.
async fn audit(
    session: &WorkloadSession,
    process: JepsenProcess,
) -> Result<(JepsenOperation, JepsenOperation), String> {
    let invoke_ns = session.now_ns();
    let (balances, receipts) = with_retries(|| read_all(session)).await?;
    let entry = |function: &str, response: Edn, (begin, end): (u64, u64)| JepsenOperation {
        process: process.number(),
        invoke_ns: begin,
        complete_ns: Some(end),
        status: OperationStatus::Ok,
        line: 0,
        function: function.to_owned(),
        request: Edn::Nil,
        response,
    };
    let end = session.now_ns().max(invoke_ns + 2);
    let receipts = Edn::Sequence(receipts.into_iter().map(Edn::int).collect());
    Ok((
        entry(
            READ,
            bank_transfers::encode_balances(&balances),
            (invoke_ns, end - 1),
        ),
        entry(RECEIPTS, receipts, (end, end + 1)),
    ))
}

async fn read_all(session: &WorkloadSession) -> Result<(BTreeMap<u64, i64>, Vec<u64>), Error> {
    let view = session.client.view().await?;
    let accounts = scan(&view, session.key("account", "")).await?;
    let prefix = session.key("receipt", "");
    let receipts = scan(&view, prefix.clone()).await?;
    drop(view.close().await);
    let numbers = receipts
        .iter()
        .filter_map(|entry| parse_key_number(&prefix, &entry.key));
    Ok((parse_balances(session, &accounts), numbers.collect()))
}

async fn scan(view: &View, prefix: String) -> Result<Vec<Versions>, Error> {
    let query = ScanQuery {
        prefix: prefix.into(),
        ..ScanQuery::default()
    };
    let mut scan = view.scan(query);
    let mut entries = Vec::new();
    while let Some(page) = scan.next_page().await? {
        entries.extend(page.entries.into_iter().filter(|entry| entry.found));
    }
    Ok(entries)
}

fn parse_balances(session: &WorkloadSession, entries: &[Versions]) -> BTreeMap<u64, i64> {
    let prefix = session.key("account", "");
    let balances = entries.iter().filter_map(|entry| {
        let number = parse_key_number(&prefix, &entry.key)?;
        Some((number, parse_balance(session, entry)?))
    });
    balances.collect()
}

fn parse_balance(session: &WorkloadSession, versions: &Versions) -> Option<i64> {
    let text = session.single_value(versions)?;
    let parsed = text.parse().ok();
    if parsed.is_none() {
        session.record_anomaly(format!("read a balance that no client wrote: {text:?}"));
    }
    parsed
}

impl Worker for BankWorker {
    type Record = JepsenOperation;

    async fn step(&mut self) -> (JepsenOperation, OperationStatus) {
        let mut entry = match self.rng.between(0, 20) {
            0..=2 => self.read(false).await,
            3 => self.read(true).await,
            _ => self.transfer().await,
        };
        entry.complete_ns = Some(self.session.now_ns());
        self.process = self.process.after(entry.status);
        let status = entry.status;
        (entry, status)
    }
}

impl BankWorker {
    fn new_entry(&self, function: &str, request: Edn) -> JepsenOperation {
        JepsenOperation {
            process: self.process.number(),
            invoke_ns: self.session.now_ns(),
            complete_ns: None,
            status: OperationStatus::Fail,
            line: 0,
            function: function.to_owned(),
            response: request.clone(),
            request,
        }
    }

    fn txn_options() -> TxnOptions {
        TxnOptions {
            duration_max: TXN_DURATION_MAX,
            ..TxnOptions::default()
        }
    }

    /// Reads all accounts, from a read-only snapshot or in a transaction. A read changes nothing,
    /// so a read without a response is recorded as failed.
    async fn read(&self, in_transaction: bool) -> JepsenOperation {
        let mut entry = self.new_entry(READ, Edn::Nil);
        let read = if in_transaction {
            self.read_in_transaction().await
        } else {
            self.read_view().await
        };
        let outcome = read.as_ref().map(|_accounts| false);
        self.session.record_sample(false, entry.invoke_ns, outcome);
        if let Ok(accounts) = read {
            entry.status = OperationStatus::Ok;
            entry.response =
                bank_transfers::encode_balances(&parse_balances(&self.session, &accounts));
        }
        entry
    }

    async fn read_view(&self) -> Result<Vec<Versions>, Error> {
        let view = self.session.client.view().await?;
        let accounts = scan(&view, self.session.key("account", "")).await;
        drop(view.close().await);
        accounts
    }

    async fn read_in_transaction(&self) -> Result<Vec<Versions>, Error> {
        let txn = self.session.client.begin(&Self::txn_options());
        let accounts = txn
            .scan(&KeyRange::prefix(self.session.key("account", "")))
            .await?;
        txn.commit().await?;
        Ok(accounts.into_iter().filter(|entry| entry.found).collect())
    }

    async fn transfer(&mut self) -> JepsenOperation {
        let accounts = self.session.settings.accounts.max(2);
        let from = self.rng.between(0, accounts);
        let to = (from + self.rng.between(1, accounts)) % accounts;
        let transfer = Transfer {
            number: self.next_transfer.fetch_add(1, Ordering::Relaxed),
            from,
            to,
            amount: i64::try_from(self.rng.between(1, AMOUNT_MAX + 1)).unwrap_or(1),
            status: OperationStatus::Info,
        };
        let mut entry = self.new_entry(TRANSFER, bank_transfers::encode_transfer(&transfer));
        let (status, outcome) = self.try_transfer(&transfer).await;
        let outcome = outcome.as_ref().map(|()| false);
        self.session.record_sample(true, entry.invoke_ns, outcome);
        entry.status = status;
        entry
    }

    /// Makes one attempt at a transfer. An error before the commit is a definite failure, because
    /// nothing can have taken effect yet.
    async fn try_transfer(&self, transfer: &Transfer) -> (OperationStatus, Result<(), Error>) {
        let txn = self.session.client.begin(&Self::txn_options());
        match self.move_money(&txn, transfer).await {
            Ok(true) => match txn.commit().await {
                Ok(_committed) => (OperationStatus::Ok, Ok(())),
                Err(error) => (write_status(&error), Err(error)),
            },
            Ok(false) => (OperationStatus::Fail, Ok(())),
            Err(error) => (OperationStatus::Fail, Err(error)),
        }
    }

    /// Reads the balances of both accounts of `transfer`, and buffers in `txn` the new balances and
    /// a receipt key that records the transfer. Returns `false` if the source balance is too low or
    /// an account is missing.
    async fn move_money(&self, txn: &Attempt, transfer: &Transfer) -> Result<bool, Error> {
        let names = [transfer.from, transfer.to].map(|number| account_key(&self.session, number));
        let mut balances = Vec::new();
        for name in &names {
            balances.push(parse_balance(&self.session, &txn.get(name.clone()).await?));
        }
        let [from, to] = names;
        let [Some(from_balance), Some(to_balance)] = balances.as_slice() else {
            self.session
                .record_anomaly(format!("account {from} or {to} is missing"));
            return Ok(false);
        };
        if *from_balance < transfer.amount {
            return Ok(false);
        }
        txn.put(from, (from_balance - transfer.amount).to_string())?;
        txn.put(to, (to_balance + transfer.amount).to_string())?;
        let receipt = self
            .session
            .key("receipt", format_args!("{:012}", transfer.number));
        txn.put(receipt, transfer.amount.to_string())?;
        Ok(true)
    }
}
