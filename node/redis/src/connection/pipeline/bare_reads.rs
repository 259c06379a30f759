//! Answers reads of strings and hashes from values that the cores serve by the round, without a transaction.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_core::api::field_selection::FieldSelection;
use meridian_core::api::round_gets::{KeyPart, RoundGet};
use meridian_core::limits::TOMBSTONE_RETENTION_MS_MIN;
use meridian_core::reads::metadata::omitted_length;
use meridian_node_server::service::{BareValue, CallContext};

use super::plan::{Command, Work};
use crate::backend::KeyspaceClient;
use crate::commands::{self, CommandArgs};
use crate::connection::fast_path::value_reply;
use crate::limits::{REDIS_BARE_FIELDS_MAX, REDIS_BARE_KEYS_MAX};
use crate::overlay::{FieldRequest, RedisValue, StoredValue, TxnOverlay};
use crate::protocol::arguments::is_keyword;
use crate::protocol::reply::Reply;

/// Reads that must see one state of their keys, as those of a unit must.
pub(super) struct BareRead<'c> {
    commands: Vec<&'c Command>,
    keys: Vec<&'c Bytes>,
    part: KeyPart,
}

impl<'c> BareRead<'c> {
    /// Returns `None` if one of the commands needs a transaction.
    pub(super) fn of(commands: Vec<&'c Command>) -> Option<Self> {
        let (mut keys, mut part) = (Vec::new(), None);
        for command in &commands {
            let Work::Read(spec, _) = command.work else {
                return None;
            };
            keys.extend(spec.extract(&command.args));
            part = Some(match (part, needed_part(command)?) {
                (Some(KeyPart::OnlyFields(mut names)), KeyPart::OnlyFields(more)) => {
                    names.extend(more);
                    KeyPart::OnlyFields(names)
                }
                (Some(earlier), needed) if earlier != needed => {
                    KeyPart::Selected(FieldSelection::NONE)
                }
                (_, needed) => needed,
            });
        }

        if let Some(KeyPart::OnlyFields(names)) = &mut part {
            names.sort_unstable();
            names.dedup();
            if names.len() > REDIS_BARE_FIELDS_MAX {
                return None;
            }
        }
        keys.sort_unstable();
        keys.dedup();
        Some(Self {
            commands,
            keys,
            part: part?,
        })
    }

    fn gets(&self, part: &KeyPart) -> impl Iterator<Item = RoundGet> {
        self.keys.iter().map(|key| RoundGet {
            key: (*key).clone(),
            part: part.clone(),
        })
    }

    /// Runs the commands on the values of their keys. Returns `None` if one needs more than was read.
    fn run(&self, values: Vec<BareValue>, now_ms: u64) -> Option<Vec<Reply>> {
        let mut stored = values.into_iter().map(|value| self.to_stored(value));
        if let [only] = self.commands[..]
            && is_keyword(only.args.first()?, "get")
        {
            return Some(vec![value_reply(stored.next()?)]);
        }

        let values: BTreeMap<_, _> = self
            .keys
            .iter()
            .map(|key| (*key).clone())
            .zip(stored)
            .collect();
        let mut overlay = TxnOverlay::new(now_ms, values);
        let run = |command: &&Command| {
            let Work::Read(_, run) = command.work else {
                return None;
            };
            Some(run(&mut overlay, CommandArgs(&command.args)).unwrap_or_else(|error| error))
        };
        let replies = self.commands.iter().map(run).collect::<Option<_>>();
        replies.filter(|_| overlay.unread_keys() == 0)
    }

    fn to_stored(&self, value: BareValue) -> StoredValue {
        let mut stored = StoredValue::from_siblings([value.version]);
        if let KeyPart::OnlyFields(names) = &self.part
            && let StoredValue::Present(RedisValue {
                partial: Some(partial),
                ..
            }) = &mut stored
        {
            partial.request = Arc::new(FieldRequest {
                names: names.iter().cloned().collect(),
                ..FieldRequest::default()
            });
        }

        if self.part == KeyPart::Metadata {
            stored.omit_content(omitted_length)
        } else {
            stored
        }
    }
}

fn needed_part(command: &Command) -> Option<KeyPart> {
    Some(match commands::lookup(command.name())?.name {
        "get" | "mget" | "getrange" | "substr" | "hgetall" | "hkeys" | "hvals" | "hlen" => {
            KeyPart::Selected(FieldSelection::NONE)
        }
        "exists" | "touch" | "type" | "strlen" | "ttl" | "pttl" | "expiretime" | "pexpiretime" => {
            KeyPart::Metadata
        }
        "hget" | "hmget" | "hexists" | "hstrlen" => {
            KeyPart::OnlyFields(command.args.get(2..)?.to_vec())
        }
        _ => return None,
    })
}

impl KeyspaceClient<'_> {
    /// Returns the replies to the commands of each read that has been served.
    pub(super) async fn read_bare(
        &self,
        reads: &[Option<BareRead<'_>>],
        now_ms: impl Fn() -> u64 + Send,
    ) -> Vec<Option<Vec<Reply>>> {
        let (started, id) = (Instant::now(), self.service.keyspace_id(self.keyspace));
        let mut values = self
            .get_bare(
                reads
                    .iter()
                    .map(|read| read.as_ref().map(|read| (read, &read.part)))
                    .collect(),
            )
            .await;

        // Shards serve their keys at different instants. If no stamp changes, all had their values between the two rounds.
        let needs_check = |(read, values): (&Option<BareRead<'_>>, &Option<Vec<BareValue>>)| {
            read.is_some() && values.as_ref().is_some_and(|values| values.len() > 1)
        };
        let checked: Vec<bool> = reads.iter().zip(&values).map(needs_check).collect();
        if checked.contains(&true) {
            let again = reads.iter().zip(&checked).map(|(read, is_checked)| {
                Some((read.as_ref().filter(|_| *is_checked)?, &KeyPart::Metadata))
            });
            let again = self.get_bare(again.collect()).await;
            let are_comparable = self.service.keyspace_id(self.keyspace) == id
                && started.elapsed() < Duration::from_millis(TOMBSTONE_RETENTION_MS_MIN);
            for ((first, second), _) in values
                .iter_mut()
                .zip(again)
                .zip(checked)
                .filter(|(_, is_checked)| *is_checked)
            {
                let stamp = |value: &BareValue| value.stamp;
                first.take_if(|first| {
                    !are_comparable
                        || second.is_none_or(|second| {
                            first.iter().map(stamp).ne(second.iter().map(stamp))
                        })
                });
            }
        }

        let now_ms = now_ms();
        let run = |(read, values): (&Option<BareRead<'_>>, Option<_>)| {
            read.as_ref()?.run(values?, now_ms)
        };
        reads.iter().zip(values).map(run).collect()
    }

    /// Returns the values of each read all of whose keys one round has served.
    async fn get_bare(
        &self,
        mut reads: Vec<Option<(&BareRead<'_>, &KeyPart)>>,
    ) -> Vec<Option<Vec<BareValue>>> {
        let mut gets = Vec::with_capacity(reads.len());
        for read in &mut reads {
            read.take_if(|(read, _)| gets.len() + read.keys.len() > REDIS_BARE_KEYS_MAX);
            gets.extend(read.iter().flat_map(|(read, part)| read.gets(part)));
        }

        let call = CallContext::new(&self.permissions, self.time_left());
        let mut values = self
            .service
            .get_bare_values(self.keyspace, gets, call)
            .await
            .into_iter();
        let take = |read: Option<(&BareRead<'_>, _)>| {
            let count = read?.0.keys.len();
            Some(values.by_ref().take(count).flatten().collect::<Vec<_>>())
                .filter(|served| served.len() == count)
        };
        reads.into_iter().map(take).collect()
    }
}
