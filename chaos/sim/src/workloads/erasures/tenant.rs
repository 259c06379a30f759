//! The requests of a tenant, whose name is in all its keys and values, and the search for that name.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{Content, FieldChange, MapChange, OpId};
use meridian_core::api::request::{Request, Write};
use meridian_core::api::transaction::{Transaction, TransactionAction};
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::KeyspaceId;
use meridian_storage::Read as _;
use rand::rngs::SmallRng;

use super::NAME;
use crate::cluster::Cluster;
use crate::key_prefixes::ERASED_PREFIXES;
use crate::node::node_id;
use crate::rng::RandomDraws;
use crate::violation::{CheckerResult, Violation};

/// The number of keys of each type. It is small, so that the zones' writes conflict.
const KEYS: usize = 3;

#[derive(Clone, Copy, Default)]
pub(super) struct Tenant(u32);

impl Tenant {
    pub(super) const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    fn name(self) -> String {
        format!("tenant-{}.", self.0)
    }

    pub(super) fn prefix(self) -> Bytes {
        let [plain, transactional] = ERASED_PREFIXES;
        format!(
            "{}{}",
            if self.has_transactions() {
                transactional
            } else {
                plain
            },
            self.name()
        )
        .into()
    }

    const fn has_transactions(self) -> bool {
        self.0.is_multiple_of(2)
    }

    pub(super) fn draw_request(self, op_id: OpId, rng: &mut SmallRng) -> Request {
        let (keyspace, name, number) = (KeyspaceId::DEFAULT, self.name(), rng.index(KEYS));
        let key = |kind: &str| {
            Bytes::from([&self.prefix(), format!("/{kind}/{number}").as_bytes()].concat())
        };
        let value = Bytes::from(format!(
            "{:x} {}",
            op_id.id,
            name.repeat(1 + rng.index(2) * 40)
        ));

        let (key, content) = match rng.index(8) {
            0 => (key("value"), Content::Tombstone),
            1 => (key("counter"), Content::Add(1)),
            2 | 3 => {
                let fields = [(
                    Bytes::from(format!("{name}{}", rng.index(KEYS))),
                    FieldChange::Put(value),
                )];
                let change = MapChange {
                    fields: fields.into(),
                    ..MapChange::default()
                };
                (key("map"), Content::Fields(Box::new(change)))
            }
            4 | 5 if self.has_transactions() => {
                let write = |kind| TransactionAction::Write {
                    key: key(kind),
                    content: Content::Value(value.clone()),
                    intent: WriteIntent::Blind,
                    expires_at_ms: None,
                };
                let then = vec![
                    TransactionAction::Get { key: key("value") },
                    write("order"),
                    write("invoice"),
                ];
                let (compare, otherwise) = (Vec::new(), Vec::new());
                return Transaction {
                    keyspace,
                    op_id,
                    compare,
                    then,
                    otherwise,
                }
                .into();
            }
            _ => (key("value"), Content::Value(value)),
        };
        let (intent, expires_at_ms) = (WriteIntent::Blind, None);
        Write {
            keyspace,
            key,
            content,
            intent,
            op_id,
            expires_at_ms,
        }
        .into()
    }

    /// Searches every record of every member, without any knowledge of their formats. A node that the catalog no longer
    /// lists is not searched, even if its machine still runs.
    pub(super) fn check_erased(self, cluster: &Cluster) -> CheckerResult {
        let name = self.name();
        let has_name = |bytes: &[u8]| {
            bytes
                .windows(name.len())
                .any(|part| part == name.as_bytes())
        };
        let violation = |message| Violation::new(NAME, cluster.now(), message);

        let catalog = cluster.nodes.newest_catalog();
        let is_member =
            |node| cluster.nodes.is_member(node) && catalog.nodes.contains_key(&node_id(node));
        let machines = cluster.nodes.iter().enumerate();
        for (node, machine) in
            machines.filter(|(node, machine)| is_member(*node) && !machine.has_failed())
        {
            let mut found = None;
            // Another fault may have damaged values.
            let scanned =
                machine
                    .disk
                    .engine()
                    .scan_partial(&[], &[u8::MAX], &mut |key, record, _| {
                        if has_name(key) || has_name(record) {
                            found = Some(key.escape_ascii().to_string());
                        }
                        ControlFlow::Continue(())
                    });

            scanned.map_err(|error| violation(error.to_string()))?;
            if let Some(key) = found {
                return Err(violation(format!(
                    "after its erasure, {name} is in the record {key} of n{}",
                    node + 1
                )));
            }
        }
        Ok(())
    }
}
