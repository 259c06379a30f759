//! Formats results and errors as human-readable text.

use std::io;
use std::time::Duration;

use meridian_client::proto::admin::v1 as admin;
use meridian_client::{Effect, Entry, Error, Expiry, KeyChange, Sibling, Written, reason};

use crate::exit::Failure;
use crate::json;

/// If a mirror last contacted its home zone longer ago than this, its reported state may be out of
/// date, so the output includes the time since that contact.
const RECENT_CONTACT_MAX: Duration = Duration::from_secs(5);

/// Maximum number of characters of a value that are printed in a list.
const VALUE_CHARS_MAX: usize = 60;

/// Formats a key or value for use in a sentence. UTF-8 is printed unchanged, and binary data as its
/// size.
pub(crate) fn text(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        Err(_not_text) => format!("<{} bytes>", bytes.len()),
    }
}

/// Formats a key or value on a single line. Tabs, line breaks and backslashes are escaped as in
/// TSV, and bytes that are not UTF-8 as `\xff`.
pub(crate) fn escaped(bytes: &[u8]) -> String {
    let mut line = String::with_capacity(bytes.len());
    for part in bytes.utf8_chunks() {
        for character in part.valid().chars() {
            match character {
                '\t' => line.push_str("\\t"),
                '\n' => line.push_str("\\n"),
                '\r' => line.push_str("\\r"),
                '\\' => line.push_str("\\\\"),
                character => line.push(character),
            }
        }
        line.extend(part.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    line
}

/// Formats a value for a list: quoted, on one line, and truncated if it is long.
pub(crate) fn short(bytes: &[u8]) -> String {
    quoted(bytes, VALUE_CHARS_MAX)
}

/// Formats a value on one line in quotation marks, truncated to `chars_max` characters.
fn quoted(bytes: &[u8], chars_max: usize) -> String {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return format!("<{} bytes>", bytes.len());
    };
    let mut truncated: String = text
        .chars()
        .take(chars_max)
        .flat_map(char::escape_debug)
        .collect();
    if text.chars().nth(chars_max).is_some() {
        truncated.push('…');
    }
    format!("\"{truncated}\"")
}

/// Formats a number of keys, such as `1 key` or `2 keys`.
pub(crate) fn keys<N: std::fmt::Display + PartialEq + From<u8>>(count: N) -> String {
    pluralize(count, "key", "keys")
}

/// Formats a number of records, such as `1 record` or `2 records`.
pub(crate) fn records<N: std::fmt::Display + PartialEq + From<u8>>(count: N) -> String {
    pluralize(count, "record", "records")
}

/// Formats a count followed by the singular or plural phrase, such as `1 key has` or `2 keys have`.
pub(crate) fn pluralize<N: std::fmt::Display + PartialEq + From<u8>>(
    count: N,
    singular: &str,
    plural: &str,
) -> String {
    let words = if count == N::from(1) {
        singular
    } else {
        plural
    };
    format!("{count} {words}")
}

/// Formats milliseconds in the syntax of a duration flag. Zero becomes the empty string.
pub(crate) fn millis(ms: u64) -> String {
    match ms {
        0 => String::new(),
        ms if ms.is_multiple_of(1000) => format!("{}s", ms / 1000),
        ms => format!("{ms}ms"),
    }
}

/// Formats milliseconds like [`millis`], but in the largest exact unit, such as `7d`.
///
/// The age in a read level such as `bounded:500ms` does not use this format, because read levels
/// also appear in `--json` output.
pub(crate) fn duration(ms: u64) -> String {
    match ms {
        0 => String::new(),
        ms if ms.is_multiple_of(86_400_000) => format!("{}d", ms / 86_400_000),
        ms if ms.is_multiple_of(3_600_000) => format!("{}h", ms / 3_600_000),
        ms if ms.is_multiple_of(60_000) => format!("{}m", ms / 60_000),
        ms => millis(ms),
    }
}

/// Formats the default read level of a keyspace in the syntax of `--level`.
pub(crate) fn read_level(policy: &admin::Policy) -> String {
    match policy.read_level.as_str() {
        "" => "linearizable".to_owned(),
        "bounded" => format!("bounded:{}", millis(policy.read_max_age_ms)),
        "zones" => format!("zones:{}", policy.read_zones),
        word => word.to_owned(),
    }
}

/// Formats an elapsed time compactly, such as `12 ms`, `3.4 s`, `5 min`, `2 h` or `3 d`.
pub(crate) fn age(age: Duration) -> String {
    let seconds = age.as_secs();
    match seconds {
        0 => format!("{} ms", age.as_millis()),
        1..60 => format!("{:.1} s", age.as_secs_f64()),
        60..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} d", seconds / 86_400),
    }
}

/// Formats a size, such as `12 bytes`, `3.4 KiB`, `5.0 MiB` or `6.7 GiB`.
pub(crate) fn bytes(bytes: u64) -> String {
    let tenths = |unit: u64| {
        let tenths = u128::from(bytes) * 10 / u128::from(unit);
        format!("{}.{}", tenths / 10, tenths % 10)
    };
    match bytes {
        0..1_024 => format!("{bytes} bytes"),
        1_024..0x10_0000 => format!("{} KiB", tenths(1 << 10)),
        0x10_0000..0x4000_0000 => format!("{} MiB", tenths(1 << 20)),
        _ => format!("{} GiB", tenths(1 << 30)),
    }
}

/// Formats a watch event on one line, without its revision. A long value is truncated unless
/// `full_value` is set.
pub(crate) fn change(change: &KeyChange, full_value: bool) -> String {
    let event = &change.event;
    let conflict = change
        .state
        .as_ref()
        .filter(|state| state.siblings.len() > 1);
    let repeat_suffix = if change.is_repeat { "  (repeated)" } else { "" };
    let chars_max = if full_value {
        usize::MAX
    } else {
        VALUE_CHARS_MAX
    };
    let change = match &event.value {
        _ if let Some(state) = conflict => {
            let siblings: Vec<_> = siblings(state).map(|one| one.trim().to_owned()).collect();
            format!(
                "CONFLICT {} siblings: {}",
                siblings.len(),
                siblings.join(", ")
            )
        }
        Some(value) => quoted(value, chars_max),
        None if event.expired => "expired".to_owned(),
        None => "deleted".to_owned(),
    };
    let txn_suffix = match event.transaction {
        Some((id, parts)) => format!("  transaction {id:032x} (spans {parts} shards)"),
        None => String::new(),
    };
    let (key, zone, dot) = (escaped(&event.key), &event.zone, &event.dot);
    format!("{key}  {change}  {zone}  {dot}{txn_suffix}{repeat_suffix}")
}

/// Formats the remaining TTL of a version. Returns the empty string if the version does not expire.
fn expiry_suffix(expiry: Option<Expiry>) -> String {
    expiry.map_or_else(String::new, |expiry| {
        format!(", expires in {}", age(expiry.left))
    })
}

fn siblings(entry: &Entry) -> impl Iterator<Item = String> + '_ {
    let all = entry.siblings.iter().enumerate();
    all.map(|(index, version)| sibling(version, entry.expiry(index)))
}

fn sibling(sibling: &Sibling, expiry: Option<Expiry>) -> String {
    let value = if sibling.deleted {
        "deleted".to_owned()
    } else {
        short(&sibling.value)
    };
    let dots = if sibling.dots.is_empty() {
        sibling.dot.clone()
    } else {
        sibling.dots.join(" + ")
    };
    let (zone, age) = (&sibling.zone, age(sibling.age));
    let stored_in = match sibling.held_by.as_slice() {
        [] => String::new(),
        zones => format!("   held by {}", zones.join(", ")),
    };
    let expires = expiry_suffix(expiry);
    format!("  {value}   {zone}, {age} ago{expires}   [{dots}]{stored_in}")
}

/// Formats a key that has no single value: either "not found", or its siblings and causal context.
pub(crate) fn versions(versions: &Entry) -> String {
    let key = text(&versions.key);
    if !versions.found && versions.siblings.is_empty() {
        return format!("{key}: not found");
    }
    let mut lines = vec![format!("{key}: {} siblings", versions.siblings.len())];
    lines.extend(siblings(versions));
    lines.push(format!("  context {}", versions.context));
    lines.join("\n")
}

/// Formats the output of `kv explain`: every version of a key and the zones that store it.
pub(crate) fn explanation(entry: &Entry) -> String {
    let key = text(&entry.key);
    let count = match entry.siblings.len() {
        0 => "no versions".to_owned(),
        1 => "one version".to_owned(),
        n => format!("{n} versions"),
    };
    let zones_read = match entry.zones.as_slice() {
        [] => String::new(),
        zones => format!(" (zones read: {})", zones.join(", ")),
    };
    let lines = [format!("{key}: {count}{zones_read}")].into_iter();
    lines.chain(siblings(entry)).collect::<Vec<_>>().join("\n")
}

/// Formats the zone, age and dot of a key's only version, as a line to print below its value.
pub(crate) fn origin(versions: &Entry) -> String {
    let [only] = versions.siblings.as_slice() else {
        return String::new();
    };
    let (zone, age) = (&only.zone, age(only.age));
    let expires = expiry_suffix(versions.expiry(0));
    format!("\n  {zone}, {age} ago{expires}   [{}]", only.dot)
}

/// Formats one key of a scan as tab-separated columns. Tabs in values are escaped, so only a key in
/// conflict has a third column.
pub(crate) fn entry(versions: &Entry) -> String {
    let key = escaped(&versions.key);
    if let Some(value) = versions.value() {
        return format!("{key}\t{}", escaped(value));
    }
    let siblings = siblings(versions);
    let siblings: Vec<_> = siblings.map(|sibling| sibling.trim().to_owned()).collect();
    format!(
        "{key}\tCONFLICT\t{} siblings: {}",
        siblings.len(),
        siblings.join(", ")
    )
}

/// Formats the response to a write.
pub(crate) fn written(written: &Written) -> String {
    let receipt = &written.receipt;
    let degraded = if receipt.degraded { " DEGRADED" } else { "" };
    let zones = receipt.zones.join(", ");
    format!("ok{degraded}   durable in {zones}   [{}]", receipt.dot)
}

/// Formats an error from the cluster on one line.
pub(crate) fn error(error: &Error) -> String {
    let effect = match error.effect() {
        Effect::None => "no effect",
        Effect::Applied => "applied",
        Effect::Unknown => "outcome unknown",
    };
    let mut line = format!("{} ({}, {effect})", error.message(), error.reason());
    if let (Effect::Applied | Effect::Unknown, Some(op_id)) = (error.effect(), error.op_id()) {
        line.extend(
            error
                .metadata()
                .get("sent_to_zone")
                .map(|zone| format!("; sent to zone {zone}")),
        );
        line.extend(["; op id ".to_owned(), op_id.to_string()]);
    }
    line
}

/// Returns the message of a failure without the `error: ` prefix, for use in a warning when the
/// command continues despite the failure.
pub(crate) fn failure_reason(failed: &Failure) -> String {
    let message = failure(failed).unwrap_or_default();
    message
        .strip_prefix("error: ")
        .unwrap_or(&message)
        .to_owned()
}

/// Returns advice for the errors that always have the same remedy, and the empty string for all
/// others.
fn advice_for(error: &Error) -> &'static str {
    if error.reason() == reason::NOT_HOME_ZONE {
        "\nto read this zone's read-only copy, which may be a few seconds old, add --level eventual. \
         To send reads and writes to the home zone, add --forward"
    } else if error.reason() == reason::TXN_TOO_MANY_OPERATIONS {
        "\nto allow up to 4096, add --max-operations N"
    } else if error.reason() == reason::CORRUPTION {
        "\nto find the node with the damage, run: kv health\n\
         That node's log lists the affected keys. Overwrite or delete them, or replace the node's disk \
         (see \"Damaged values\" in docs/operations/lost-node.md)"
    } else {
        ""
    }
}

/// Formats a failure for standard error. Returns `None` if there is nothing left to report.
pub(crate) fn failure(failure: &Failure) -> Option<String> {
    match failure {
        Failure::Client(client) => Some(format!("error: {}{}", error(client), advice_for(client))),
        Failure::WithAdvice {
            error: client,
            advice,
        } => Some(format!("error: {}\n{advice}", error(client))),
        Failure::Usage(message) | Failure::Other(message) => Some(format!("error: {message}")),
        Failure::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => None,
        Failure::Output(error) => Some(format!("error: {error}")),
        Failure::Reported(_) => None,
    }
}

/// Formats a table with left-aligned columns padded by spaces. The caller must right-align numbers
/// itself.
pub(crate) fn table<const N: usize>(headers: [&str; N], rows: &[[String; N]]) -> String {
    let mut widths = headers.map(|name| name.chars().count());
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    let line = |cells: Vec<&str>| {
        let padded: Vec<_> = cells
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        padded.join("  ").trim_end().to_owned()
    };
    let mut lines = vec![line(headers.to_vec())];
    lines.extend(
        rows.iter()
            .map(|row| line(row.iter().map(String::as_str).collect())),
    );
    lines.join("\n")
}

/// Formats the state of a keyspace's mirror in one zone.
pub(crate) fn mirror(keyspace: &str, zone: &admin::ZoneMirror) -> String {
    let state = match (zone.generation, zone.heard) {
        // The leader in the home zone was only just elected, or the mirror's zone is partitioned.
        (0, false) => "mirror state unknown".to_owned(),
        (0, true) => "no snapshot received yet".to_owned(),
        (generation, _) => format!(
            "snapshot number {generation}, {} ms old, {} and {} bytes transferred",
            zone.age_ms,
            keys(zone.keys),
            zone.bytes
        ),
    };
    let receiving = if zone.receiving {
        format!(
            "; receiving the next snapshot ({} bytes so far)",
            zone.received_bytes
        )
    } else {
        String::new()
    };
    let last_contact = match Duration::from_millis(zone.heard_ms) {
        _ if !zone.heard => {
            "; this mirror has not yet contacted the current leader in the home zone".to_owned()
        }
        ago if ago > RECENT_CONTACT_MAX => format!("; last contact {} ago", age(ago)),
        _ => String::new(),
    };
    format!(
        "{keyspace} in {}: {state}{receiving}{last_contact}",
        zone.zone
    )
}

/// Formats the report of which writes a mirror was missing when it was promoted to replace a lost
/// home zone.
pub(crate) fn divergence(keyspace: &str, divergence: &admin::Divergence) -> String {
    let last_contact = match divergence.heard_time_ms {
        0 => "has no recorded contact with the mirror".to_owned(),
        last_contact => format!("was last reachable at {}", json::time(last_contact)),
    };
    let missing = match divergence.lacking_keys {
        0 => String::new(),
        count => {
            format!(
                " The transfer of a newer snapshot did not finish, so the mirror lacked the latest changes to at least {}.",
                keys(count)
            )
        }
    };
    let recovery = match divergence.returned.as_str() {
        "whole" => {
            "All writes that the old home zone accepted after the snapshot have been recovered."
        }
        "given_up" => "Recovery of the old home zone's unreplicated writes was abandoned.",
        _ => {
            "The old home zone's unreplicated writes will be merged into the keyspace when that zone reconnects."
        }
    };
    let time = json::time(divergence.cut_time_ms);
    let source = match (divergence.generation, divergence.cut_time_ms) {
        (0, 0) => "the zone's replicas from before the last alter".to_owned(),
        (0, _) => {
            format!("the zone's replicas from before the last alter, which were complete at {time}")
        }
        (generation, _) => format!("snapshot number {generation}, taken at {time}"),
    };
    format!(
        "A mirror of keyspace {keyspace} was promoted. It continued from {source}.{missing}\n\
         The old home zone {} {last_contact}. {recovery}",
        divergence.old_home,
    )
}

/// Formats how many of a shard's unreplicated writes have been recovered from a former home zone,
/// after a mirror was promoted to replace that zone.
pub(crate) fn recovery_counts(shard: u32, page: &admin::ReturnedResponse) -> String {
    format!(
        "shard {shard}: the old home zone accepted {} after the snapshot; {} recovered, across {}",
        pluralize(page.writes, "write", "writes"),
        pluralize(page.versions, "key version was", "key versions were"),
        keys(page.keys)
    )
}

/// Formats a key and the outcome of each write to it that was recovered from a former home zone,
/// after a mirror was promoted to replace that zone.
pub(crate) fn recovered_key(row: &admin::ReturnedKey) -> String {
    let writes = row.writes.iter();
    let writes: Vec<String> = writes
        .map(|write| format!("{} (write {}:{})", write.became, write.zone, write.counter))
        .collect();
    format!("  {}  {}", short(&row.key), writes.join(", "))
}

#[cfg(test)]
mod tests {
    use meridian_client::proto::kv::v1 as wire;

    use super::*;

    #[test]
    fn ages_are_formatted_compactly() {
        assert_eq!(age(Duration::from_millis(12)), "12 ms");
        assert_eq!(age(Duration::from_millis(3_400)), "3.4 s");
        assert_eq!(age(Duration::from_mins(5)), "5 min");
        assert_eq!(age(Duration::from_hours(72)), "3 d");
    }

    #[test]
    fn durations_have_the_largest_exact_unit_and_parse_back() {
        for (ms, text) in [
            (604_800_000, "7d"),
            (7_200_000, "2h"),
            (300_000, "5m"),
            (90_000, "90s"),
            (1_500, "1500ms"),
        ] {
            assert_eq!(duration(ms), text);
            assert_eq!(crate::parse::duration(text), Ok(Duration::from_millis(ms)));
        }
    }

    #[test]
    fn only_a_count_of_one_is_singular() {
        assert_eq!(
            [0_u64, 1, 2].map(records),
            ["0 records", "1 record", "2 records"]
        );
    }

    #[test]
    fn sizes_use_the_largest_fitting_unit() {
        assert_eq!(bytes(1_023), "1023 bytes");
        assert_eq!(bytes(1_536), "1.5 KiB");
        assert_eq!(bytes(5 << 20), "5.0 MiB");
        assert_eq!(bytes(u64::MAX), "17179869183.9 GiB");
    }

    #[test]
    fn long_multiline_and_binary_values_stay_on_one_line() {
        assert_eq!(short(b"a\nb"), "\"a\\nb\"");
        assert_eq!(short(&[0xff]), "<1 bytes>");
        assert_eq!(short("ä".repeat(100).as_bytes()).chars().count(), 63);
    }

    #[test]
    fn unreachable_error_includes_its_advice() {
        let error = Error::from(wire::Error {
            reason: "UNREACHABLE".to_owned(),
            message: "nobody".to_owned(),
            ..wire::Error::default()
        });
        let failure = Failure::WithAdvice {
            error,
            advice: "set KV_ENDPOINTS".to_owned(),
        };
        let message = super::failure(&failure).unwrap();
        assert!(message.starts_with("error: nobody") && message.ends_with("\nset KV_ENDPOINTS"));
        let object = json::failure(&failure).unwrap();
        assert_eq!(object["error"]["message"], "nobody; set KV_ENDPOINTS");
        assert_eq!(object["error"]["reason"], "UNREACHABLE");
    }

    #[test]
    fn not_home_zone_and_corruption_errors_suggest_remedies() {
        let message_for = |reason: &str| {
            let error = Error::from(wire::Error {
                reason: reason.to_owned(),
                ..wire::Error::default()
            });
            super::failure(&Failure::Client(error)).unwrap()
        };
        let message = message_for(reason::NOT_HOME_ZONE);
        assert!(message.contains("--level eventual") && message.contains("--forward"));
        assert!(!message_for(reason::NO_QUORUM).contains("--level"));
        assert!(message_for(reason::CORRUPTION).contains("run: kv health\n"));
    }

    #[test]
    fn mirror_that_has_not_reported_is_unknown_rather_than_empty() {
        let mut zone = admin::ZoneMirror {
            zone: "b".to_owned(),
            ..admin::ZoneMirror::default()
        };
        assert_eq!(
            mirror("k", &zone),
            "k in b: mirror state unknown; this mirror has not yet contacted the current leader in the home zone"
        );
        zone.heard = true;
        assert_eq!(mirror("k", &zone), "k in b: no snapshot received yet");
        zone.heard_ms = 60_000;
        assert!(mirror("k", &zone).ends_with("; last contact 1 min ago"));
    }

    #[test]
    fn any_bytes_can_be_escaped_onto_one_line() {
        assert_eq!(escaped("a b ä".as_bytes()), "a b ä");
        assert_eq!(escaped(b"a\tb\nc\\\xff"), "a\\tb\\nc\\\\\\xff");
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [["x".to_owned(), "1".to_owned()]];
        assert_eq!(table(["zone", "n"], &rows), "zone  n\nx     1");
    }
}
