//! `KV.QUERY`, which reads one page of a secondary index.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use meridian_proto::kv::v1 as kv;

use super::args::CommandArgs;
use super::siblings::{describe_key, parse_read_level};
use crate::protocol::arguments::{is_keyword, parse_integer};
use crate::protocol::reply::Reply;

/// The cursor of the first page, and the one after the last, as in `SCAN`.
const NO_CURSOR: &str = "0";

#[derive(Default)]
struct Options<'a> {
    query: kv::Query,
    count: Option<&'a Bytes>,
    cursor: Option<&'a Bytes>,
    level: Option<&'a Bytes>,
}

pub(crate) fn parse(args: CommandArgs<'_>) -> Result<kv::Query, Reply> {
    let options = parse_options(args).ok_or_else(syntax_error)?;
    let count = options
        .count
        .map(|count| parse_integer(count))
        .transpose()?;
    if count.is_some_and(|count| count < 1) {
        return Err(syntax_error());
    }

    let cursor = options.cursor.filter(|cursor| **cursor != NO_CURSOR);
    let token = cursor.map(|cursor| BASE64.decode(cursor)).transpose();
    let token = token.map_err(|_malformed| Reply::error("ERR invalid cursor"))?;
    Ok(kv::Query {
        index: String::from_utf8_lossy(args.at(1)).into_owned(),
        limit: count.map_or(0, az::saturating_cast),
        page_token: token.unwrap_or_default().into(),
        level: options.level.map(parse_read_level).transpose()?,
        large_maps: true,
        ..options.query
    })
}

/// Returns `None` if an option is unknown, repeated or incomplete.
fn parse_options(args: CommandArgs<'_>) -> Option<Options<'_>> {
    let (mut options, mut words) = (Options::default(), args.tail(2).iter());
    while let Some(word) = words.next() {
        let query = &mut options.query;
        let is_repeated = if is_keyword(word, "EQ") {
            query.equal.push(words.next()?.clone());
            false
        } else if is_keyword(word, "TAG") {
            query.tag.replace(words.next()?.clone()).is_some()
        } else if is_keyword(word, "FROM") {
            query.from.replace(words.next()?.clone()).is_some()
        } else if is_keyword(word, "TO") {
            query.to.replace(words.next()?.clone()).is_some()
        } else if is_keyword(word, "REV") {
            std::mem::replace(&mut query.descending, true)
        } else if is_keyword(word, "NOVALUES") {
            std::mem::replace(&mut query.keys_only, true)
        } else if is_keyword(word, "COUNT") {
            options.count.replace(words.next()?).is_some()
        } else if is_keyword(word, "CURSOR") {
            options.cursor.replace(words.next()?).is_some()
        } else {
            !is_keyword(word, "LEVEL") || options.level.replace(words.next()?).is_some()
        };
        if is_repeated {
            return None;
        }
    }
    Some(options)
}

fn syntax_error() -> Reply {
    Reply::error(
        "ERR syntax error; expected KV.QUERY index [TAG tag] [EQ value ...] [FROM value] [TO value] [REV] [NOVALUES] [COUNT n] \
         [CURSOR cursor] [LEVEL level]",
    )
}

/// Returns the next cursor and the keys. With values, each key is followed by the reply of `KV.GET`.
pub(crate) fn reply(page: kv::ScanResponse, keys_only: bool) -> Reply {
    let cursor = if page.next_page_token.is_empty() {
        NO_CURSOR.to_owned()
    } else {
        BASE64.encode(&page.next_page_token)
    };

    let entries = page.entries.into_iter().map(|entry| {
        let key = Reply::Bulk(entry.key);
        if keys_only {
            return key;
        }
        Reply::List(
            [key]
                .into_iter()
                .chain(describe_key(entry.context, entry.siblings))
                .collect(),
        )
    });
    Reply::List(vec![Reply::text(&cursor), Reply::List(entries.collect())])
}
