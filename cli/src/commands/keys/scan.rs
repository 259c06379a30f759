//! `kv scan` and `kv count`, which list and count a range of keys, and `kv query`, which lists the keys of an index.

use std::os::unix::ffi::OsStrExt as _;

use az::SaturatingAs;
use meridian_client::{IndexQuery, Scan, ScanQuery, Versions};

use crate::app::{App, CommandSession, arg_bytes};
use crate::args::{ListingArgs, QueryArgs, RangeArgs, ScanArgs};
use crate::exit::{CommandResult, CommandStatus};
use crate::{human_format, json};

const PAGE_KEYS: u32 = 1000;

pub(crate) async fn run(app: &mut App<'_>, args: ScanArgs) -> CommandResult {
    let session = CommandSession::from_settings(&app.settings)?;
    let read = app.read_options(args.range.level, &session)?;
    let mut query = ScanQuery {
        keys_only: args.listing.keys_only,
        ..args.range.query(read)
    };
    if let Some(after) = &args.after {
        // Appending a zero byte gives the smallest key that sorts after `after`.
        query.from = [after.as_bytes(), &[0]].concat().into();
    }

    let scan = app.client().await?.scan(query);
    print(app, scan.with_descending(args.descending), args.listing).await
}

pub(crate) async fn query(app: &mut App<'_>, args: QueryArgs) -> CommandResult {
    let session = CommandSession::from_settings(&app.settings)?;
    let query = IndexQuery {
        tag: args.tag.as_deref().map(arg_bytes),
        equal: args.values.iter().map(|value| arg_bytes(value)).collect(),
        from: args.from.as_deref().map(arg_bytes),
        to: args.to.as_deref().map(arg_bytes),
        invalid: args.invalid,
        keys_only: args.listing.keys_only,
        read: app.read_options(args.level, &session)?,
        ..IndexQuery::new(args.index)
    };

    let scan = app.client().await?.query(query);
    print(app, scan.with_descending(args.descending), args.listing).await
}

async fn print(app: &mut App<'_>, scan: Scan, args: ListingArgs) -> CommandResult {
    if args.null && app.out.json {
        app.out
            .hint("warning: with --null, the output is not JSON; omit --null or --json");
    }

    let limit = args.limit.map_or(usize::MAX, SaturatingAs::saturating_as);
    let mut scan = scan.with_limit(limit).with_large_maps(args.large_maps);
    let mut in_conflict: u64 = 0;
    while let Some(page) = scan.next_entries().await? {
        let (mut raw, mut lines) = (Vec::new(), String::new());
        for entry in page {
            in_conflict += u64::from(entry.in_conflict() && !args.keys_only);
            if args.null {
                append_nul_separated(&entry, args.keys_only, &mut raw);
                continue;
            }
            let line = match (app.out.json, args.keys_only) {
                (true, true) => json::key_only(&entry).to_string(),
                (true, false) => json::entry(&entry).to_string(),
                (false, true) => human_format::escaped(&entry.key),
                (false, false) => human_format::entry(&entry),
            };
            lines.push_str(&line);
            lines.push('\n');
        }
        app.out.bytes(&raw)?;
        app.out.text(&lines)?;
    }
    if in_conflict > 0 {
        let marking = if args.null {
            "printed with its value left empty"
        } else {
            "marked CONFLICT in the output"
        };
        app.out.hint(&format!(
            "found {} with conflicting values (each such key is {marking}). List conflicts with `kv conflicts`, and merge \
             them with `kv resolve --all --with COMMAND`",
            human_format::keys(in_conflict)
        ));
    }
    Ok(CommandStatus::Success)
}

pub(crate) async fn count(app: &mut App<'_>, range: RangeArgs) -> CommandResult {
    let session = CommandSession::from_settings(&app.settings)?;
    let read = app.read_options(range.level, &session)?;
    let query = ScanQuery {
        page_size: PAGE_KEYS,
        keys_only: true,
        ..range.query(read)
    };

    let mut scan = app.client().await?.scan(query).with_large_maps(true);
    let mut count = 0;
    while let Some(page) = scan.next_page().await? {
        count += page.entries.len();
    }

    if app.out.json {
        app.out.object(&serde_json::json!({"keys": count}))?;
    } else {
        app.out.line(&count.to_string())?;
    }
    Ok(CommandStatus::Success)
}

/// Appends an entry in the NUL-separated format of `--null`. A key in conflict has no single value,
/// so its value is left empty.
fn append_nul_separated(entry: &Versions, keys_only: bool, buffer: &mut Vec<u8>) {
    buffer.extend_from_slice(&entry.key);
    buffer.push(0);
    if !keys_only {
        buffer.extend(entry.value().into_iter().flatten());
        buffer.push(0);
    }
}
