//! Encodes and decodes the values that the transaction workloads store, and computes the writes of
//! a transaction from the results of its reads.

use bytes::Bytes;
use meridian_causal::{Content, SiblingSet};
use meridian_core::api::transaction::TransactionAction;
use meridian_core::api::write::WriteIntent;

use super::execution::{TxnRead, write_action};
use super::program::{self, OPENING_BALANCE, TxnProgram};

/// Encodes a number as a stored value, in decimal text.
pub fn encode_number(value: u64) -> Bytes {
    Bytes::from(value.to_string())
}

fn encode_amount(value: i64) -> Bytes {
    Bytes::from(value.to_string())
}

fn value_text(set: &SiblingSet) -> Option<String> {
    let versions = set.versions();
    let value = versions
        .iter()
        .find_map(meridian_causal::GroupedVersion::value);
    value.and_then(|value| String::from_utf8(value.to_vec()).ok())
}

/// Decodes the value of a register.
pub fn decode_register(set: &SiblingSet) -> Option<u64> {
    value_text(set)?.parse().ok()
}

/// Decodes the elements of a list.
pub fn decode_list(set: &SiblingSet) -> Vec<u64> {
    let text = value_text(set).unwrap_or_default();
    text.split(',')
        .filter_map(|part| part.parse().ok())
        .collect()
}

/// Decodes the balance of a bank account or of one half of a write-skew pair. A missing key has the
/// opening balance.
pub fn decode_balance(set: &SiblingSet) -> i64 {
    value_text(set)
        .and_then(|text| text.parse().ok())
        .unwrap_or(OPENING_BALANCE)
}

fn find_read<'f>(reads: &'f [TxnRead], key: &Bytes) -> Option<&'f SiblingSet> {
    reads
        .iter()
        .find(|read| read.key == *key)
        .map(|read| &read.set)
}

/// Returns the writes that an interactive transaction commits, given the results of its reads.
/// Returns `None` if there is nothing to write.
pub fn build_writes(
    program: &TxnProgram,
    zone: usize,
    reads: &[TxnRead],
) -> Option<Vec<TransactionAction>> {
    let writes = match program {
        TxnProgram::Lists(_, steps) => steps
            .iter()
            .filter_map(|step| {
                let value = step.write?;
                let key = program::list_key(zone, step.key);
                let mut current = decode_list(find_read(reads, &key)?);
                current.push(value);
                let current: Vec<String> = current.iter().map(u64::to_string).collect();
                Some(write_action(&key, Bytes::from(current.join(","))))
            })
            .collect(),
        TxnProgram::Registers(_, steps) => steps
            .iter()
            .filter_map(|step| {
                Some(write_action(
                    &program::register_key(zone, step.key),
                    encode_number(step.write?),
                ))
            })
            .collect(),
        TxnProgram::Transfer { from, to, amount } => {
            transfer_writes(zone, [*from, *to], *amount, reads)?
        }
        TxnProgram::Withdraw { pair, side, amount } => {
            vec![withdraw_write(zone, *pair, *side, *amount, reads)?]
        }
        TxnProgram::Claim { group, name } => match reads {
            [] => {
                let mut key = program::group_prefix(zone, *group).to_vec();
                key.extend_from_slice(name.to_string().as_bytes());
                vec![write_action(&Bytes::from(key), encode_number(*name))]
            }
            [current, ..] if name.is_multiple_of(2) => vec![TransactionAction::Write {
                key: current.key.clone(),
                content: Content::Tombstone,
                intent: WriteIntent::Overwrite,
                expires_at_ms: None,
            }],
            _ => return None,
        },
        TxnProgram::Swap { .. }
        | TxnProgram::Audit(_)
        | TxnProgram::ReadPair(..)
        | TxnProgram::ScanGroup(_)
        | TxnProgram::ForkWrite { .. }
        | TxnProgram::ForkRead(..) => return None,
    };
    (!writes.is_empty()).then_some(writes)
}

fn transfer_writes(
    zone: usize,
    [from, to]: [u64; 2],
    quantity: i64,
    reads: &[TxnRead],
) -> Option<Vec<TransactionAction>> {
    let (from, to) = (
        program::account_key(zone, from),
        program::account_key(zone, to),
    );
    let from_balance = decode_balance(find_read(reads, &from)?);
    let to_balance = decode_balance(find_read(reads, &to)?);
    (from_balance >= quantity).then(|| {
        vec![
            write_action(&from, encode_amount(from_balance - quantity)),
            write_action(&to, encode_amount(to_balance + quantity)),
        ]
    })
}

fn withdraw_write(
    zone: usize,
    pair: u64,
    side: u64,
    quantity: i64,
    reads: &[TxnRead],
) -> Option<TransactionAction> {
    let sides = [
        program::pair_key(zone, pair, 0),
        program::pair_key(zone, pair, 1),
    ];
    let balances: Vec<i64> = sides
        .iter()
        .filter_map(|key| find_read(reads, key))
        .map(decode_balance)
        .collect();
    if balances.iter().sum::<i64>() < quantity {
        return None;
    }
    let index = usize::try_from(side).unwrap_or(0);
    Some(write_action(
        sides.get(index)?,
        encode_amount(balances.get(index)? - quantity),
    ))
}
