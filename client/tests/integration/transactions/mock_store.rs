//! An in-memory key-value store that models enough of a zone to test transactions against.
//!
//! Transactions detect conflicts by comparing version stamps. Here, the stamp of a key is the
//! sequence number of the change that last wrote it.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv::outcome::Outcome;
use meridian_client::proto::kv::v1 as kv;

use crate::support::{StoreBackend, error};

#[derive(Clone, Debug)]
struct StoredValue {
    value: Bytes,
    stamp: u64,
}

type KeyMap = BTreeMap<Bytes, StoredValue>;

/// A hook that can modify the store before an operation is served, to simulate a concurrent writer.
pub(crate) type OperationHook = Box<dyn FnMut(&kv::Operation, &mut MockStore) + Send>;

#[derive(Default)]
pub(crate) struct MockStore {
    keys: KeyMap,
    change_count: u64,
    /// A copy of the keys for each open view, by the token that identifies it.
    views: BTreeMap<Bytes, KeyMap>,
    pub(crate) views_opened: usize,
    pub(crate) views_closed: usize,
    /// The hook that runs before each operation is served.
    pub(crate) hook: Option<OperationHook>,
    /// The maximum number of keys in one page of a scan.
    pub(crate) page_size: usize,
}

impl MockStore {
    pub(crate) fn put(&mut self, key: &str, value: &str) {
        let key = Bytes::copy_from_slice(key.as_bytes());
        self.set(key, Some(Bytes::copy_from_slice(value.as_bytes())));
    }

    pub(crate) fn value(&self, key: &str) -> Option<String> {
        let stored = self.keys.get(key.as_bytes())?;
        Some(String::from_utf8(stored.value.to_vec()).unwrap())
    }

    fn set(&mut self, key: Bytes, value: Option<Bytes>) {
        self.change_count += 1;
        let stamp = self.change_count;
        match value {
            Some(value) => self.keys.insert(key, StoredValue { value, stamp }),
            None => self.keys.remove(&key),
        };
    }

    fn serve_one(&mut self, operation: &kv::Operation) -> Outcome {
        use kv::operation::Operation;
        match operation.operation.as_ref().unwrap() {
            Operation::Get(get) => self.get(get),
            Operation::ReservingGet(get) => self.get(&kv::Get {
                key: get.key.clone(),
                stamped: get.stamped,
                ..kv::Get::default()
            }),
            Operation::Scan(scan) => self.scan(scan),
            Operation::Validate(validate) => Outcome::Validate(kv::ValidateResponse {
                holds: validate
                    .compare
                    .iter()
                    .all(|compare| self.evaluate_compare(compare)),
            }),
            Operation::Transact(transact) => self.transact(transact),
            Operation::Put(put) => {
                self.set(put.key.clone(), Some(put.value.clone()));
                Outcome::Write(kv::WriteResponse::default())
            }
            Operation::Delete(delete) => {
                self.set(delete.key.clone(), None);
                Outcome::Write(kv::WriteResponse::default())
            }
            Operation::Add(_)
            | Operation::Expire(_)
            | Operation::ChangeFields(_)
            | Operation::BoundedWrite(_)
            | Operation::DescendingScan(_)
            | Operation::Query(_)
            | Operation::ChangeMembers(_) => {
                Outcome::Error(error("UNSUPPORTED", kv::Effect::None, false))
            }
        }
    }

    /// Returns the keys in the read-only snapshot whose token is `view`, or the current keys if
    /// `view` is empty. Returns `None` if that snapshot is not open.
    fn keys_in_view(&self, view: &Bytes) -> Option<&KeyMap> {
        if view.is_empty() {
            Some(&self.keys)
        } else {
            self.views.get(view)
        }
    }

    fn get(&self, get: &kv::Get) -> Outcome {
        let Some(keys) = self.keys_in_view(&get.view) else {
            return view_lost();
        };
        let stored = keys.get(&get.key);
        Outcome::Get(kv::GetResponse {
            found: stored.is_some(),
            siblings: stored.map(sibling).into_iter().collect(),
            stamp: if get.stamped {
                key_stamp(stored)
            } else {
                Bytes::new()
            },
            ..kv::GetResponse::default()
        })
    }

    fn scan(&self, scan: &kv::Scan) -> Outcome {
        let Some(keys) = self.keys_in_view(&scan.view) else {
            return view_lost();
        };
        let from = scan.from.clone().max(scan.page_token.clone());
        let is_before_end = |key: &Bytes| scan.to.is_empty() || *key < scan.to;
        let mut found = keys
            .range(from.clone()..)
            .filter(|(key, _)| key.starts_with(&scan.prefix) && is_before_end(key));
        let page: Vec<_> = found.by_ref().take(self.page_size.max(1)).collect();
        let next = found.next().map(|(key, _)| key.clone());
        let to = next.clone().unwrap_or_else(|| scan.to.clone());
        let range = kv::RangeStamp {
            shard: 0,
            stamp: range_stamp(keys, &from, &to),
            from,
            to,
        };
        Outcome::Scan(kv::ScanResponse {
            entries: page
                .into_iter()
                .map(|(key, stored)| kv::Entry {
                    key: key.clone(),
                    siblings: vec![sibling(stored)],
                    ..kv::Entry::default()
                })
                .collect(),
            next_page_token: next.unwrap_or_default(),
            range_stamps: if scan.stamped { vec![range] } else { vec![] },
            ..kv::ScanResponse::default()
        })
    }

    fn evaluate_compare(&self, compare: &kv::Compare) -> bool {
        use kv::compare::Compare;
        let value = |key: &Bytes| self.keys.get(key).map(|stored| &stored.value);
        match compare.compare.as_ref().unwrap() {
            Compare::Unchanged(read) => key_stamp(self.keys.get(&read.key)) == read.stamp,
            Compare::RangeUnchanged(range) => {
                range_stamp(&self.keys, &range.from, &range.to) == range.stamp
            }
            Compare::Absent(key) => value(key).is_none(),
            Compare::Exists(key) => value(key).is_some(),
            Compare::Value(expected) => value(&expected.key) == Some(&expected.value),
            // This store does not track causal contexts.
            Compare::Context(_) | Compare::Members(_) => false,
        }
    }

    fn transact(&mut self, transact: &kv::Transact) -> Outcome {
        let succeeded = transact
            .compare
            .iter()
            .all(|compare| self.evaluate_compare(compare));
        let actions = if succeeded {
            &transact.then
        } else {
            &transact.otherwise
        };
        if !succeeded && actions.is_empty() {
            return Outcome::Error(kv::Error {
                code: 10,
                ..error("CONFLICT", kv::Effect::None, false)
            });
        }
        let results = actions.iter().map(|action| self.apply_action(action));
        Outcome::Transact(kv::TransactResponse {
            succeeded,
            results: results.collect(),
            parts: 1,
            op_id: transact.op_id.clone(),
            ..kv::TransactResponse::default()
        })
    }

    fn apply_action(&mut self, action: &kv::Action) -> kv::ActionResult {
        use kv::action::Action;
        use kv::action_result::Result as ActionOutcome;
        let written = || Some(ActionOutcome::Write(kv::Receipt::default()));
        let (key, result) = match action.action.clone().unwrap() {
            Action::Get(get) => {
                let got = if let Outcome::Get(got) = self.get(&get) {
                    Some(ActionOutcome::Get(got))
                } else {
                    None
                };
                (get.key, got)
            }
            Action::Put(put) => {
                self.set(put.key.clone(), Some(put.value));
                (put.key, written())
            }
            Action::Delete(delete) => {
                self.set(delete.key.clone(), None);
                (delete.key, written())
            }
            Action::Add(add) => {
                let current = self.keys.get(&add.key);
                let current = current.map_or(0, |stored| {
                    std::str::from_utf8(&stored.value).unwrap().parse().unwrap()
                });
                self.set(add.key.clone(), Some((current + add.by).to_string().into()));
                (add.key, written())
            }
            bounded @ Action::BoundedWrite(_) => (
                kv::Action {
                    action: Some(bounded),
                }
                .key()
                .unwrap()
                .clone(),
                written(),
            ),
            Action::Expire(expire) => (expire.key, written()),
            Action::ChangeFields(change) => (change.key, written()),
            Action::ChangeMembers(change) => (change.key, written()),
        };
        kv::ActionResult { key, result }
    }
}

impl StoreBackend for MockStore {
    fn serve(&mut self, operation: &kv::Operation) -> Outcome {
        if let Some(mut hook) = self.hook.take() {
            hook(operation, self);
            self.hook = Some(hook);
        }
        self.serve_one(operation)
    }

    fn open_view(&mut self) -> Bytes {
        self.views_opened += 1;
        let token = Bytes::from(format!("view {}", self.views_opened));
        self.views.insert(token.clone(), self.keys.clone());
        token
    }

    fn close_view(&mut self, token: &Bytes) {
        self.views_closed += usize::from(self.views.remove(token).is_some());
    }
}

fn view_lost() -> Outcome {
    Outcome::Error(error("VIEW_LOST", kv::Effect::None, false))
}

fn sibling(stored: &StoredValue) -> kv::Sibling {
    kv::Sibling {
        value: stored.value.clone(),
        ..kv::Sibling::default()
    }
}

fn key_stamp(stored: Option<&StoredValue>) -> Bytes {
    stored.map_or_else(
        || Bytes::from_static(b"absent"),
        |stored| stored.stamp.to_string().into(),
    )
}

fn range_stamp(keys: &KeyMap, from: &Bytes, to: &Bytes) -> Bytes {
    let in_range = keys.range(from.clone()..);
    let in_range = in_range.filter(|(key, _)| to.is_empty() || *key < to);
    let stamps: Vec<_> = in_range.map(|(key, stored)| (key, stored.stamp)).collect();
    format!("{stamps:?}").into()
}
