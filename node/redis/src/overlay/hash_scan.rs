//! Implements `HSCAN`, `SSCAN` and `ZSCAN`. A hash that one read can return is a single page, as a small hash is in Redis.
//! The pages of a larger one come from the store, with the transaction's own changes applied.

use std::collections::BTreeMap;

use crate::protocol::{errors, floats};
use az::SaturatingAs;
use bytes::Bytes;
use meridian_node_server::redis_state::glob;
use meridian_proto::kv::v1::{CollectionType, MemberOp, member_op};

use super::{KeyChange, TxnOverlay};
use crate::backend::scan::KeyListing;
use crate::commands::CommandArgs;
use crate::protocol::arguments::{self, is_keyword, parse_integer};
use crate::protocol::reply::Reply;

/// The arguments of `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`.
#[derive(Debug, Default)]
pub(crate) struct HashScanArgs<'a> {
    pub(crate) cursor: u64,
    pub(crate) count: u32,
    pattern: Option<&'a Bytes>,
    omits_values: bool,
}

impl<'a> HashScanArgs<'a> {
    pub(crate) fn parse(args: CommandArgs<'a>) -> Result<Self, Reply> {
        let mut parsed = Self {
            cursor: parse_cursor(args)?,
            ..Self::default()
        };
        let mut options = args.tail(3).iter();
        while let Some(option) = options.next() {
            if is_keyword(option, "NOVALUES") {
                parsed.omits_values = true;
                continue;
            }
            let value = options.next().ok_or_else(errors::syntax)?;
            if is_keyword(option, "MATCH") {
                parsed.pattern = Some(arguments::check_pattern(value)?);
            } else if is_keyword(option, "COUNT") && parse_integer(value)? >= 1 {
                parsed.count = parse_integer(value)?.saturating_as::<u32>();
            } else {
                return Err(errors::syntax());
            }
        }
        Ok(parsed)
    }

    fn to_reply(&self, cursor: u64, fields: &BTreeMap<Bytes, Bytes>) -> Reply {
        let found = fields.iter().filter(|(name, _)| {
            self.pattern
                .is_none_or(|pattern| glob::matches(pattern, name))
        });
        let items = found.flat_map(|(name, value)| {
            [name, value]
                .into_iter()
                .take(if self.omits_values { 1 } else { 2 })
        });
        KeyListing {
            keys: items.cloned().collect(),
            cursor,
        }
        .into_scan_reply()
    }
}

fn parse_cursor(args: CommandArgs<'_>) -> Result<u64, Reply> {
    let cursor = std::str::from_utf8(args.at(2))
        .ok()
        .and_then(|cursor| cursor.parse().ok());
    cursor.ok_or_else(|| Reply::error("ERR invalid cursor"))
}

impl TxnOverlay {
    /// Scans a set or a sorted set. One that the transaction has changed is a single page.
    pub(crate) fn scan_members(
        &mut self,
        args: CommandArgs<'_>,
        collection: CollectionType,
    ) -> Result<Reply, Reply> {
        let (key, mut request) = (args.key(), HashScanArgs::parse(args)?);
        if std::mem::replace(&mut request.omits_values, collection == CollectionType::Set) {
            return Err(Reply::error(
                "ERR NOVALUES option can only be used in HSCAN",
            ));
        }
        let found = self.metadata(key)?;
        if found
            .as_ref()
            .is_some_and(|found| found.collection != Some(collection))
        {
            return Err(errors::wrong_type());
        } else if self.changes.contains_key(key) {
            let members = self
                .run_member_op(key, MemberOp::new(collection, member_op::Action::Read))?
                .members
                .into_iter();
            return Ok(request.to_reply(
                0,
                &members
                    .map(|member| (member.value, floats::format_score(member.score).into()))
                    .collect(),
            ));
        }
        let Some(page) = self
            .listings
            .get(args.0)
            .cloned()
            .transpose()?
            .filter(|_| found.is_some())
        else {
            if found.is_some() {
                self.missing_listing.get_or_insert_with(|| args.0.to_vec());
            }
            return Ok(request.to_reply(0, &BTreeMap::new()));
        };
        let pairs = page
            .keys
            .as_chunks()
            .0
            .iter()
            .map(|[member, score]| (member.clone(), score.clone()));
        Ok(request.to_reply(page.cursor, &pairs.collect()))
    }

    pub(crate) fn scan_hash(&mut self, args: CommandArgs<'_>) -> Result<Reply, Reply> {
        let (key, cursor) = (args.key(), parse_cursor(args)?);
        let known = self.named_fields(key, [])?;
        let request = HashScanArgs::parse(args)?;
        let partial = self.values.get(key).and_then(|stored| stored.partial());
        if partial.is_none_or(|partial| partial.fits_whole && !partial.request.wants_all)
            && (cursor == 0 || partial.is_none())
        {
            return Ok(request.to_reply(0, &*self.fields(key)?));
        }
        let Some(page) = self.listings.get(args.0).cloned().transpose()? else {
            self.missing_listing.get_or_insert_with(|| args.0.to_vec());
            return Ok(request.to_reply(0, &known));
        };
        let mut fields: BTreeMap<Bytes, Bytes> = page
            .keys
            .as_chunks()
            .0
            .iter()
            .map(|[name, value]| (name.clone(), value.clone()))
            .collect();
        if let Some(KeyChange::Fields { changes, .. }) = self.changes.get(key) {
            // The fields that the transaction has written are all on the first page.
            fields.retain(|name, _| !changes.contains_key(name));
            let written = known
                .iter()
                .filter(|(name, _)| cursor == 0 && changes.contains_key(*name));
            fields.extend(written.map(|(name, value)| (name.clone(), value.clone())));
        }
        Ok(request.to_reply(page.cursor, &fields))
    }
}
