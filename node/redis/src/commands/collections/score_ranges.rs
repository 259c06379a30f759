//! Parses the ranges of sorted set commands: by rank, by score or by member.

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::member_op::Action;

use super::sorted_sets::op;
use super::{MemberCommand, MemberFormat};
use crate::commands::CommandArgs;
use crate::protocol::arguments::{is_keyword, parse_integer};
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// The kind of value that bounds a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BoundKind {
    Rank,
    Score,
    Member,
}

impl BoundKind {
    pub(super) fn parse(self, min: &Bytes, max: &Bytes) -> Result<kv::MemberRange, Reply> {
        let mut range = kv::MemberRange {
            excludes_min: min.starts_with(b"("),
            excludes_max: max.starts_with(b"("),
            ..kv::MemberRange::default()
        };
        match self {
            Self::Rank => range = kv::MemberRange::ranks(parse_integer(min)?, parse_integer(max)?),
            Self::Score => {
                (range.min_score, range.max_score) =
                    (Some(parse_score(min)?), Some(parse_score(max)?));
            }
            Self::Member => {
                (range.min_member, range.max_member) = (parse_member(min)?, parse_member(max)?);
                range.limit = (min == "+" || max == "-").then_some(0);
            }
        }
        Ok(range)
    }
}

fn parse_score(bound: &[u8]) -> Result<f64, Reply> {
    let text = std::str::from_utf8(bound.strip_prefix(b"(").unwrap_or(bound)).ok();
    let score = text
        .and_then(|text| text.parse().ok())
        .filter(|score: &f64| !score.is_nan());
    score.ok_or_else(|| Reply::error("ERR min or max is not a float"))
}

fn parse_member(bound: &Bytes) -> Result<Option<Bytes>, Reply> {
    match &bound[..] {
        b"-" | b"+" => Ok(None),
        [b'(' | b'[', ..] => Ok(Some(bound.slice(1..))),
        _ => Err(Reply::error("ERR min or max not valid string range item")),
    }
}

/// Translates `ZRANGE` and its older variants. Returns `None` for any other command.
pub(super) fn parse_read(
    name: &str,
    args: CommandArgs<'_>,
) -> Result<Option<MemberCommand>, Reply> {
    let mut kind = match name {
        "zrange" | "zrevrange" => BoundKind::Rank,
        "zrangebyscore" | "zrevrangebyscore" => BoundKind::Score,
        "zrangebylex" | "zrevrangebylex" => BoundKind::Member,
        _ => return Ok(None),
    };
    let (mut from_back, mut format, mut page) =
        (name.starts_with("zrev"), MemberFormat::Values, (0, -1));
    let mut options = args.tail(4).iter();
    while let Some(option) = options.next() {
        let may_select_kind = name == "zrange" && kind == BoundKind::Rank;
        match (&option.to_ascii_uppercase()[..], options.as_slice()) {
            (b"WITHSCORES", _) => format = MemberFormat::ValuesWithScores,
            (b"LIMIT", [offset, count, ..]) => {
                page = (parse_integer(offset)?, parse_integer(count)?);
                options.nth(1);
            }
            (b"BYSCORE", _) if may_select_kind => kind = BoundKind::Score,
            (b"BYLEX", _) if may_select_kind => kind = BoundKind::Member,
            _ if name == "zrange" && !from_back && is_keyword(option, "REV") => from_back = true,
            _ => return Err(errors::syntax()),
        }
    }
    if kind == BoundKind::Rank && page.1 != -1 {
        return Err(Reply::error(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    } else if kind == BoundKind::Member && format == MemberFormat::ValuesWithScores {
        return Err(Reply::error(
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }
    let is_max_first = from_back && kind != BoundKind::Rank;
    let mut range = kind.parse(
        args.at(2 + usize::from(is_max_first)),
        args.at(3 - usize::from(is_max_first)),
    )?;
    if kind != BoundKind::Rank {
        range.offset = u64::try_from(page.0).unwrap_or(u64::MAX);
        range.limit = range.limit.or(u64::try_from(page.1).ok());
    }
    Ok(Some(MemberCommand::new(
        kv::MemberOp {
            from_back,
            ..op(Action::Read).with_range(range)
        },
        format,
    )))
}
