//! `KV.GET`, `KV.PUT` and `KV.DEL`, which give Redis clients siblings, contexts and consistency levels.
//!
//! Each is one operation. Contexts and levels have the same text form as in `kv`.

use az::SaturatingAs;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use meridian_node_server::service::{ShardOp, WireResponse};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::operation::Operation;

use super::args::CommandArgs;
use super::set::parse_expiry;
use crate::protocol::arguments::{ExpiryUnit, is_keyword};
use crate::protocol::errors;
use crate::protocol::reply::Reply;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SiblingCommand {
    Get,
    Put,
    Delete,
}

#[derive(Default)]
struct Options<'a> {
    level: Option<&'a Bytes>,
    context: Option<(kv::Intent, &'a Bytes)>,
    expiry: Option<(ExpiryUnit, &'a Bytes)>,
    includes_hidden: bool,
}

impl SiblingCommand {
    /// Returns the command's operation. A read without `LEVEL` uses `default_level`.
    pub(crate) fn parse(
        self,
        args: CommandArgs<'_>,
        now_ms: u64,
        default_level: Option<kv::ReadLevel>,
    ) -> Result<ShardOp, Reply> {
        let options = self
            .parse_options(args)
            .ok_or_else(|| self.syntax_error())?;
        let key = args.key().clone();
        if self == Self::Get {
            return Ok(ShardOp::Client(Operation::Get(kv::Get {
                key,
                level: options
                    .level
                    .map(parse_read_level)
                    .transpose()?
                    .or(default_level),
                every_version: options.includes_hidden,
                ..kv::Get::default()
            })));
        }

        let (intent, context) = options.context.ok_or_else(|| self.syntax_error())?;
        let (intent, context) = (intent.into(), parse_context(context)?);
        let level = options.level.map(parse_write_level).transpose()?;
        if self == Self::Delete {
            return Ok(ShardOp::Client(Operation::Delete(kv::Delete {
                key,
                intent,
                context,
                level,
                ..kv::Delete::default()
            })));
        }

        let expiry = options
            .expiry
            .map(|(unit, time)| parse_expiry(unit, time, "kv.put", now_ms));
        Ok(ShardOp::Client(Operation::Put(kv::Put {
            key,
            value: args.at(2).clone(),
            intent,
            context,
            level,
            expires_at_ms: expiry.transpose()?.unwrap_or(0),
            ..kv::Put::default()
        })))
    }

    /// Returns `None` if an option is unknown, repeated or incomplete.
    fn parse_options(self, args: CommandArgs<'_>) -> Option<Options<'_>> {
        let mut options = Options::default();
        let mut words = args.tail(if self == Self::Put { 3 } else { 2 }).iter();
        let is_write = self != Self::Get;

        while let Some(word) = words.next() {
            let is_repeated = if is_keyword(word, "LEVEL") {
                options.level.replace(words.next()?).is_some()
            } else if is_keyword(word, "WITHHIDDEN") && !is_write {
                std::mem::replace(&mut options.includes_hidden, true)
            } else if is_keyword(word, "CONTEXT") && is_write {
                options
                    .context
                    .replace((kv::Intent::Context, words.next()?))
                    .is_some()
            } else if is_keyword(word, "IFCONTEXT") && is_write {
                options
                    .context
                    .replace((kv::Intent::IfContext, words.next()?))
                    .is_some()
            } else {
                let unit = ExpiryUnit::from_option(word).filter(|_| self == Self::Put)?;
                options.expiry.replace((unit, words.next()?)).is_some()
            };
            if is_repeated {
                return None;
            }
        }
        Some(options)
    }

    fn syntax_error(self) -> Reply {
        let usage = match self {
            Self::Get => "KV.GET key [LEVEL level] [WITHHIDDEN]",
            Self::Put => {
                "KV.PUT key value CONTEXT|IFCONTEXT context [LEVEL level] [EX|PX|EXAT|PXAT time]"
            }
            Self::Delete => "KV.DEL key CONTEXT|IFCONTEXT context [LEVEL level]",
        };
        Reply::error(format!("ERR syntax error; expected {usage}"))
    }
}

fn parse_context(text: &Bytes) -> Result<Bytes, Reply> {
    BASE64.decode(text).map(Bytes::from).map_err(|_malformed| {
        Reply::error("ERR invalid context; pass it exactly as KV.GET returned it")
    })
}

pub(super) fn parse_read_level(text: &Bytes) -> Result<kv::ReadLevel, Reply> {
    use kv::read_level::Kind;

    let text = String::from_utf8_lossy(text).to_ascii_lowercase();
    let of_kind = |kind: Kind| kv::ReadLevel {
        kind: kind.into(),
        ..kv::ReadLevel::default()
    };
    let level = match text.split_once(':') {
        None if text == "linearizable" => Some(of_kind(Kind::Linearizable)),
        None if text == "eventual" => Some(of_kind(Kind::Eventual)),
        Some(("bounded", age)) => humantime::parse_duration(age)
            .ok()
            .map(|age| kv::ReadLevel {
                max_age_ms: age.as_millis().saturating_as(),
                ..of_kind(Kind::Bounded)
            }),
        _ => zone_count(&text).map(|zones| kv::ReadLevel {
            zones,
            ..of_kind(Kind::Zones)
        }),
    };

    level.ok_or_else(|| {
        Reply::error("ERR invalid read level; expected linearizable, eventual, bounded:AGE such as bounded:500ms, or zones:N")
    })
}

fn parse_write_level(text: &Bytes) -> Result<kv::WriteLevel, Reply> {
    use kv::write_level::Kind;

    let invalid = || Reply::error("ERR invalid write level; expected zone, zones:N or all");
    let (kind, zones) = match String::from_utf8_lossy(text).to_ascii_lowercase().as_str() {
        "zone" => (Kind::Zone, 0),
        "all" => (Kind::All, 0),
        other => (Kind::Zones, zone_count(other).ok_or_else(invalid)?),
    };
    Ok(kv::WriteLevel {
        kind: kind.into(),
        zones,
    })
}

fn zone_count(level: &str) -> Option<u32> {
    level
        .strip_prefix("zones:")?
        .parse()
        .ok()
        .filter(|zones| *zones > 0)
}

/// Returns the reply to a [`SiblingCommand`]. A failed condition is a null, as for `SET NX`.
pub(crate) fn siblings_reply(result: Result<WireResponse, Box<kv::Error>>) -> Reply {
    match result {
        Ok(WireResponse::Get(get)) => Reply::List(describe_key(get.context, get.siblings).into()),
        Ok(WireResponse::Write(write)) => describe_context(write.context),
        Ok(WireResponse::Transact(_) | WireResponse::Validate(_)) => {
            Reply::error("UNKNOWN the store returned the response of another operation")
        }
        Err(error) if error.reason == "VERSION_MISMATCH" => Reply::Null,
        Err(error) => errors::from_service(&error),
    }
}

fn describe_context(context: Bytes) -> Reply {
    Reply::Bulk(BASE64.encode(context).into())
}

/// Returns the context of a key, and the list of its versions.
pub(super) fn describe_key(context: Bytes, siblings: Vec<kv::Sibling>) -> [Reply; 2] {
    let versions = siblings.into_iter().map(describe_sibling).collect();
    [describe_context(context), Reply::List(versions)]
}

fn describe_sibling(sibling: kv::Sibling) -> Reply {
    let collection = sibling.collection.as_ref().map(kv::Collection::r#type);
    let type_name = match collection {
        _ if sibling.deleted => "none",
        Some(kv::CollectionType::Set) => "set",
        Some(kv::CollectionType::SortedSet) => "zset",
        Some(kv::CollectionType::List) => "list",
        _ if sibling.map.is_some() => "hash",
        _ => "string",
    };

    Reply::Map(vec![
        (
            "value",
            if sibling.deleted {
                Reply::Null
            } else {
                Reply::Bulk(sibling.value)
            },
        ),
        ("deleted", Reply::flag(sibling.deleted)),
        ("zone", Reply::Bulk(sibling.zone.into())),
        ("written_at_ms", Reply::count(sibling.written_at_ms)),
        ("expires_at_ms", Reply::count(sibling.expires_at_ms)),
        ("type", Reply::text(type_name)),
    ])
}
