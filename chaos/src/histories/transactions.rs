//! Histories of transactions on lists, such as `[[:append 5 1] [:r 3 [1 2]]]`, and on registers,
//! such as `[[:w 5 1] [:r 3 nil]]`.
//!
//! In an acknowledged transaction, an empty list is written as `[]` and an absent register as
//! `nil`. The parser also accepts `nil` as an empty list.

use std::collections::BTreeMap;
use std::io::{self, Write};

use meridian_sim::serializability::{MicroOp, OperationStatus, Txn};

use super::HistoryError;
use super::edn::Edn;
use super::jepsen_log::{self, JepsenOperation};

/// The data type of a key in a transaction history: list or register. It must be inferred, because
/// a read has the same syntax for both types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    /// Lists, which transactions append to.
    Lists,
    /// Registers, which transactions overwrite.
    Registers,
}

impl KeyType {
    /// Detects the key type from the first write in `text`. Returns `Lists` if there is no write.
    pub fn detect(text: &str) -> Self {
        let registers = text.find("[:w ");
        match text.find("[:append ") {
            Some(lists) if registers.is_none_or(|registers| lists < registers) => Self::Lists,
            None if registers.is_none() => Self::Lists,
            Some(_) | None => Self::Registers,
        }
    }
}

/// Writes a history of transactions.
pub fn write(txns: &[Txn], out: &mut dyn Write) -> io::Result<()> {
    let entries: Vec<JepsenOperation> = txns.iter().map(to_entry).collect();
    jepsen_log::write(&entries, out)
}

fn to_entry(txn: &Txn) -> JepsenOperation {
    let request: Vec<Edn> = txn
        .ops
        .iter()
        .map(|op| to_edn(&op.without_result()))
        .collect();
    let response: Vec<Edn> = txn.ops.iter().map(to_edn).collect();
    JepsenOperation {
        process: txn.process,
        invoke_ns: txn.invoke_ns,
        complete_ns: txn.complete_ns,
        status: txn.status,
        line: 0,
        function: "txn".to_owned(),
        request: Edn::Sequence(request),
        response: Edn::Sequence(response),
    }
}

fn to_edn(op: &MicroOp) -> Edn {
    let (name, value) = match op {
        MicroOp::Append { value, .. } => ("append", Edn::int(*value)),
        MicroOp::Write { value, .. } => ("w", Edn::int(*value)),
        MicroOp::ReadList { list, .. } => {
            let list = list.as_ref();
            let items = list.map(|list| list.iter().copied().map(Edn::int).collect());
            ("r", items.map_or(Edn::Nil, Edn::Sequence))
        }
        MicroOp::ReadRegister { value, .. } => ("r", Edn::int_or_nil(value.flatten())),
    };
    Edn::Sequence(vec![Edn::keyword(name), Edn::int(op.key()), value])
}

/// Parses a history of transactions.
///
/// The operations on a key determine whether it is a list or a register. If they are ambiguous, the
/// key has the type `default_type`, or, if that is `None`, the type of the first write in the
/// history.
pub fn read(text: &str, default_type: Option<KeyType>) -> Result<Vec<Txn>, HistoryError> {
    let entries = jepsen_log::read(text)?;
    let key_types = KeyTypeMap::infer(
        &entries,
        default_type.unwrap_or_else(|| KeyType::detect(text)),
    );
    let txns = entries.iter().map(|entry| {
        let unknown = || {
            HistoryError::at(
                entry.line,
                format!("unrecognized transaction steps: {}", entry.request),
            )
        };
        to_txn(entry, &key_types).ok_or_else(unknown)
    });
    txns.collect()
}

/// The type of each key in a history: list or register.
struct KeyTypeMap {
    known: BTreeMap<u64, KeyType>,
    default_type: KeyType,
}

impl KeyTypeMap {
    fn infer(entries: &[JepsenOperation], default_type: KeyType) -> Self {
        let steps = entries
            .iter()
            .flat_map(|entry| [&entry.request, &entry.response]);
        let steps = steps.filter_map(Edn::as_sequence).flatten();
        let known = steps.filter_map(|step| match step.as_sequence()? {
            [name, key, value] => {
                Some((key.as_u64()?, implied_key_type(name.as_keyword()?, value)?))
            }
            _ => None,
        });
        Self {
            known: known.collect(),
            default_type,
        }
    }

    fn get(&self, key: u64) -> KeyType {
        self.known.get(&key).copied().unwrap_or(self.default_type)
    }
}

/// Returns the key type that a transaction step implies, if any.
fn implied_key_type(name: &str, value: &Edn) -> Option<KeyType> {
    match (name, value) {
        ("append", _) | ("r", Edn::Sequence(_)) => Some(KeyType::Lists),
        ("w", _) | ("r", Edn::Int(_)) => Some(KeyType::Registers),
        _ => None,
    }
}

fn to_txn(entry: &JepsenOperation, key_types: &KeyTypeMap) -> Option<Txn> {
    let is_acknowledged = entry.status == OperationStatus::Ok;
    let ops = if is_acknowledged {
        &entry.response
    } else {
        &entry.request
    };
    let ops = ops
        .as_sequence()?
        .iter()
        .map(|op| from_edn(op, key_types, is_acknowledged));
    Some(Txn {
        process: entry.process,
        invoke_ns: entry.invoke_ns,
        complete_ns: entry.complete_ns,
        status: entry.status,
        ops: ops.collect::<Option<Vec<MicroOp>>>()?,
    })
}

fn from_edn(op: &Edn, key_types: &KeyTypeMap, is_acknowledged: bool) -> Option<MicroOp> {
    let [name, key, value] = op.as_sequence()? else {
        return None;
    };
    let key = key.as_u64()?;
    match name.as_keyword()? {
        "append" => Some(MicroOp::Append {
            key,
            value: value.as_u64()?,
        }),
        "w" => Some(MicroOp::Write {
            key,
            value: value.as_u64()?,
        }),
        "r" => parse_read(key, key_types.get(key), is_acknowledged.then_some(value)),
        _ => None,
    }
}

/// Builds the transaction step that reads `key`, including its result if there is a `response`.
/// Returns `None` if the response does not match the key type.
fn parse_read(key: u64, key_type: KeyType, response: Option<&Edn>) -> Option<MicroOp> {
    match key_type {
        KeyType::Lists => {
            let list = response.map(|value| match value {
                Edn::Nil => Some(Vec::new()),
                Edn::Sequence(items) => items.iter().map(Edn::as_u64).collect(),
                Edn::Bool(_) | Edn::Int(_) | Edn::Keyword(_) | Edn::Text(_) | Edn::Map(_) => None,
            });
            let is_invalid = matches!(list, Some(None));
            (!is_invalid).then(|| MicroOp::ReadList {
                key,
                list: list.flatten(),
            })
        }
        KeyType::Registers => {
            let value = response.map(Edn::as_u64);
            let is_invalid = value == Some(None) && response != Some(&Edn::Nil);
            (!is_invalid).then_some(MicroOp::ReadRegister { key, value })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn txn(status: OperationStatus, ops: Vec<MicroOp>) -> Txn {
        Txn {
            process: 0,
            invoke_ns: 123,
            complete_ns: Some(456),
            status,
            ops,
        }
    }

    fn write_to_string(txns: &[Txn]) -> String {
        let mut out = Vec::new();
        write(txns, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn transaction_is_written_as_two_jepsen_lines() {
        let list = Some(vec![1, 2]);
        let ops = vec![
            MicroOp::Append { key: 5, value: 1 },
            MicroOp::ReadList { key: 3, list },
        ];
        let expected = "{:type :invoke, :f :txn, :value [[:append 5 1] [:r 3 nil]], :process 0, :time 123, :index 0}\n\
                        {:type :ok, :f :txn, :value [[:append 5 1] [:r 3 [1 2]]], :process 0, :time 456, :index 1}\n";
        assert_eq!(write_to_string(&[txn(OperationStatus::Ok, ops)]), expected);
    }

    #[test]
    fn transactions_round_trip() {
        let lists = [txn(
            OperationStatus::Ok,
            vec![
                MicroOp::Append { key: 5, value: 1 },
                MicroOp::ReadList {
                    key: 3,
                    list: Some(Vec::new()),
                },
            ],
        )];
        assert_eq!(read(&write_to_string(&lists), None).unwrap(), lists);
        let registers = [txn(
            OperationStatus::Ok,
            vec![
                MicroOp::Write { key: 5, value: 1 },
                MicroOp::ReadRegister {
                    key: 3,
                    value: Some(None),
                },
            ],
        )];
        assert_eq!(read(&write_to_string(&registers), None).unwrap(), registers);
        let unknown = [txn(
            OperationStatus::Info,
            vec![
                MicroOp::Write { key: 5, value: 1 },
                MicroOp::ReadRegister {
                    key: 3,
                    value: None,
                },
            ],
        )];
        assert_eq!(read(&write_to_string(&unknown), None).unwrap(), unknown);
    }

    #[test]
    fn unknown_step_is_rejected() {
        let line =
            "{:type :invoke, :f :txn, :value [[:increment 5 1]], :process 0, :time 1, :index 0}";
        let error = read(line, None).unwrap_err();
        assert!(error.message.contains(":increment"));
        assert_eq!(error.line, 1);
    }

    #[test]
    fn mixed_history_infers_the_type_of_each_key() {
        let ops = vec![
            MicroOp::Append { key: 2, value: 1 },
            MicroOp::Write { key: 3, value: 1 },
            MicroOp::ReadRegister {
                key: 3,
                value: Some(Some(1)),
            },
            MicroOp::ReadList {
                key: 4,
                list: Some(Vec::new()),
            },
            MicroOp::ReadRegister {
                key: 5,
                value: Some(Some(9)),
            },
        ];
        let mixed = [
            txn(OperationStatus::Ok, ops),
            txn(
                OperationStatus::Info,
                vec![
                    MicroOp::ReadRegister {
                        key: 3,
                        value: None,
                    },
                    MicroOp::ReadList { key: 4, list: None },
                ],
            ),
        ];
        let mixed = [
            mixed[0].clone(),
            Txn {
                process: 1,
                ..mixed[1].clone()
            },
        ];
        assert_eq!(read(&write_to_string(&mixed), None).unwrap(), mixed);
    }

    #[test]
    fn malformed_read_result_is_rejected() {
        for response in ["[nil]", ":x", "[1 :x]"] {
            let text = format!(
                "{{:type :invoke, :f :txn, :value [[:r 1 nil]], :process 0, :time 1, :index 0}}\n\
                 {{:type :ok, :f :txn, :value [[:r 1 {response}]], :process 0, :time 2, :index 1}}"
            );
            assert!(read(&text, None).is_err(), "{response}");
        }
    }
}
