//! Answers small reads from values that the cores serve by the round, without a transaction.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_core::api::field_selection::FieldSelection;
use meridian_core::api::round_gets::{KeyPart, RoundGet};
use meridian_core::collections::check_ops;
use meridian_core::limits::{CARRIED_EXPIRY_MARGIN_MS, TOMBSTONE_RETENTION_MS_MIN};
use meridian_core::reads::metadata::omitted_length;
use meridian_node_server::convert::members::ordered_op_from_wire;
use meridian_node_server::service::{BareContent, BareValue, CallContext};

use super::plan::{Command, Work};
use crate::backend::KeyspaceClient;
use crate::commands::{CommandArgs, MemberCommand, MemberFormat, parse_member_command};
use crate::connection::fast_path::value_reply;
use crate::limits::{REDIS_BARE_FIELDS_MAX, REDIS_BARE_KEYS_MAX};
use crate::overlay::{FieldRequest, RedisValue, StoredValue, TxnOverlay};
use crate::protocol::reply::Reply;
use crate::random_seed::random_seed;

/// Reads that must see one state of their keys, as those of a unit must. A round serves the gets of one key at one instant.
pub(super) struct BareRead<'c> {
    commands: Vec<&'c Command>,
    gets: Vec<RoundGet>,
    /// For reads of a set, a sorted set or a list, which have one get each, the formats of their replies.
    formats: Vec<MemberFormat>,
}

impl<'c> BareRead<'c> {
    /// Returns `None` if one of the commands needs a transaction.
    pub(super) fn of(commands: Vec<&'c Command>) -> Option<Self> {
        let (gets, formats) = match value_gets(&commands) {
            Some(gets) => (gets, Vec::new()),
            None => commands
                .iter()
                .map(|command| member_get(command))
                .collect::<Option<_>>()?,
        };
        Some(Self {
            commands,
            gets,
            formats,
        })
    }

    fn has_several_keys(&self) -> bool {
        self.gets
            .iter()
            .zip(self.gets.iter().skip(1))
            .any(|(one, next)| one.key != next.key)
    }

    /// Runs the commands on the results of their gets. Returns `None` if one needs more than was read.
    fn run(self, values: Vec<BareValue>, now_ms: u64) -> Option<Vec<Reply>> {
        if !self.formats.is_empty() {
            let reply = |(format, value): (MemberFormat, BareValue)| match value.content {
                BareContent::Results(results) => Some(format.to_reply(results)),
                BareContent::Version(_) | BareContent::None => None,
            };
            return self.formats.into_iter().zip(values).map(reply).collect();
        }

        let mut stored = self
            .gets
            .iter()
            .zip(values)
            .map(|(get, value)| to_stored(&get.part, value));
        match self.commands[..] {
            [only] if only.name == "get" => return Some(vec![value_reply(stored.next()??)]),
            [only] if only.name == "mget" => {
                let string = |stored: Option<StoredValue>| {
                    Some(value_reply(stored?)).map(|reply| {
                        if matches!(reply, Reply::Bulk(_)) {
                            reply
                        } else {
                            Reply::Null
                        }
                    })
                };
                return Some(vec![Reply::List(
                    stored.map(string).collect::<Option<_>>()?,
                )]);
            }
            _ => {}
        }

        let keys = self.gets.iter().map(|get| get.key.clone());
        let values = keys.zip(stored).map(|(key, stored)| Some((key, stored?)));
        let mut overlay = TxnOverlay::new(now_ms, values.collect::<Option<_>>()?);
        let run = |command: &&Command| {
            let Work::Read(_, run) = command.work else {
                return None;
            };
            Some(run(&mut overlay, CommandArgs(&command.args)).unwrap_or_else(|error| error))
        };
        let replies = self.commands.iter().map(run).collect::<Option<_>>();
        replies.filter(|_| overlay.unread_keys() == 0)
    }
}

/// Returns the gets for reads of strings and hashes. Those of a single command are in the order of its keys.
fn value_gets(commands: &[&Command]) -> Option<Vec<RoundGet>> {
    let (mut keys, mut part): (Vec<&Bytes>, _) = (Vec::new(), None);
    for command in commands {
        let Work::Read(spec, _) = command.work else {
            return None;
        };
        part = Some(match (part, needed_part(command)?) {
            (Some(KeyPart::OnlyFields(mut names)), KeyPart::OnlyFields(more)) => {
                names.extend(more);
                KeyPart::OnlyFields(names)
            }
            (Some(earlier), needed) if earlier != needed => KeyPart::Selected(FieldSelection::NONE),
            (_, needed) => needed,
        });
        keys.extend(spec.extract(&command.args));
    }

    let mut part = part?;
    if let KeyPart::OnlyFields(names) = &mut part {
        names.sort_unstable();
        names.dedup();
        if names.len() > REDIS_BARE_FIELDS_MAX {
            return None;
        }
    }
    if commands.len() > 1 {
        keys.sort_unstable();
        keys.dedup();
    }
    let get = |key: &Bytes| RoundGet {
        key: key.clone(),
        part: part.clone(),
    };
    Some(keys.into_iter().map(get).collect())
}

fn needed_part(command: &Command) -> Option<KeyPart> {
    Some(match command.name {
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

/// Returns the get for a valid read of a few members.
fn member_get(command: &Command) -> Option<(RoundGet, MemberFormat)> {
    let args = CommandArgs(&command.args);
    let MemberCommand { ops, format } =
        parse_member_command(command.name, args, random_seed()).ok()??;
    let ops: Vec<_> = ops
        .into_iter()
        .map(|op| ordered_op_from_wire(op).ok())
        .collect::<Option<_>>()?;
    check_ops(&ops).ok()?;

    let selection = Some(FieldSelection::Members(ops)).filter(FieldSelection::is_point_read)?;
    let (key, part) = (args.key().clone(), KeyPart::Selected(selection));
    Some((RoundGet { key, part }, format))
}

fn to_stored(part: &KeyPart, value: BareValue) -> Option<StoredValue> {
    let BareContent::Version(version) = value.content else {
        return None;
    };
    let mut stored = StoredValue::from_siblings([*version]);
    if let KeyPart::OnlyFields(names) = part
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

    Some(if *part == KeyPart::Metadata {
        stored.omit_content(omitted_length)
    } else {
        stored
    })
}

impl KeyspaceClient<'_> {
    /// Returns the reply to a lone command that reads one key, if that has been served.
    pub(super) async fn read_one_key(
        &self,
        read: BareRead<'_>,
        now_ms: impl Fn() -> u64 + Send,
    ) -> Option<Reply> {
        let call = CallContext::new(&self.permissions, self.time_left());
        let values = self
            .service
            .get_bare_values(self.keyspace, read.gets.clone(), call)
            .await;
        read.run(values.into_iter().collect::<Option<_>>()?, now_ms())?
            .pop()
    }

    /// Returns the replies to the commands of each read that has been served.
    pub(super) async fn read_bare(
        &self,
        reads: Vec<Option<BareRead<'_>>>,
        now_ms: impl Fn() -> u64 + Send,
    ) -> Vec<Option<Vec<Reply>>> {
        let needs_check = reads.iter().flatten().any(BareRead::has_several_keys);
        let start = needs_check.then(|| (Instant::now(), self.service.keyspace_id(self.keyspace)));
        let mut values = self
            .get_bare(reads.iter().map(Option::as_ref).collect(), Clone::clone)
            .await;

        if let Some((started, id)) = start {
            let is_changed = Box::pin(self.find_changed(&reads, &values)).await;
            // A stamp shows neither an expiry, nor a tombstone that has come and gone, nor a write in a successor.
            let time_max =
                Duration::from_millis(CARRIED_EXPIRY_MARGIN_MS.min(TOMBSTONE_RETENTION_MS_MIN) / 2);
            let is_unproven =
                started.elapsed() > time_max || self.service.keyspace_id(self.keyspace) != id;
            for (values, is_changed) in values.iter_mut().zip(is_changed) {
                values.take_if(|_| is_changed || is_unproven);
            }
        }

        let now_ms = now_ms();
        let run = |(read, values): (Option<BareRead<'_>>, Option<_>)| read?.run(values?, now_ms);
        reads.into_iter().zip(values).map(run).collect()
    }

    /// Returns for each read of several keys whether one may have changed since it returned `values`. Shards serve their keys at
    /// different instants, but if none has changed, all had their values between the two rounds.
    async fn find_changed(
        &self,
        reads: &[Option<BareRead<'_>>],
        values: &[Option<Vec<BareValue>>],
    ) -> Vec<bool> {
        let checked = reads.iter().zip(values).map(|(read, values)| {
            read.as_ref()
                .filter(|read| values.is_some() && read.has_several_keys())
        });
        let checked: Vec<_> = checked.collect();
        let stamp_of = |get: &RoundGet| RoundGet {
            key: get.key.clone(),
            part: KeyPart::Stamp,
        };
        let again = self.get_bare(checked.clone(), stamp_of).await;

        let stamps = |values: &Option<Vec<BareValue>>| {
            Some(
                values
                    .as_ref()?
                    .iter()
                    .map(|value| value.stamp)
                    .collect::<Vec<_>>(),
            )
        };
        let pairs = values.iter().zip(&again).zip(checked);
        pairs
            .map(|((first, second), read)| read.is_some() && stamps(first) != stamps(second))
            .collect()
    }

    /// Returns the values of each read all of whose gets one round has served. `convert` returns the get to send for each.
    async fn get_bare(
        &self,
        mut reads: Vec<Option<&BareRead<'_>>>,
        convert: fn(&RoundGet) -> RoundGet,
    ) -> Vec<Option<Vec<BareValue>>> {
        let mut gets = Vec::with_capacity(reads.len());
        for read in &mut reads {
            read.take_if(|read| gets.len() + read.gets.len() > REDIS_BARE_KEYS_MAX);
            gets.extend(read.iter().flat_map(|read| &read.gets).map(convert));
        }

        let call = CallContext::new(&self.permissions, self.time_left());
        let mut values = self
            .service
            .get_bare_values(self.keyspace, gets, call)
            .await
            .into_iter();
        let take = |read: Option<&BareRead<'_>>| {
            let count = read?.gets.len();
            Some(values.by_ref().take(count).flatten().collect::<Vec<_>>())
                .filter(|served| served.len() == count)
        };
        reads.into_iter().map(take).collect()
    }
}
