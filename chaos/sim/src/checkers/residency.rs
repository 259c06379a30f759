//! Checks that the data of a keyspace with strict zones reaches no other zone, in a message or on a disk. All of its keys and
//! values are [`RESIDENT_DATA`].

use std::ops::ControlFlow;

use meridian_core::api::peer_message::PeerMessage;
use meridian_storage::Read;

use crate::violation::{CheckerResult, Violation};

/// The only key and value of the keyspace.
pub const RESIDENT_DATA: &str = "resident-data";

/// Checks a message that is delivered to `node`, outside the keyspace's zones. The other kinds of messages go only to replicas,
/// which store their data.
pub fn check_foreign_message(now: u64, node: usize, message: &PeerMessage) -> CheckerResult {
    if !matches!(
        message,
        PeerMessage::Relayed(_) | PeerMessage::Forward { .. } | PeerMessage::ForwardResponse { .. }
    ) {
        return Ok(());
    }

    // Bytes are printed as text or as numbers, depending on their type.
    let (text, numbers) = (
        format!("{message:?}"),
        format!("{:?}", RESIDENT_DATA.as_bytes()),
    );
    if text.contains(RESIDENT_DATA) || text.contains(numbers.trim_matches(['[', ']'])) {
        let message = format!(
            "n{} has received data that must stay in other zones",
            node + 1
        );
        return Err(Violation::new("residency", now, message).with_details(vec![text]));
    }
    Ok(())
}

/// Checks the keys on the disk of `node`, outside the keyspace's zones.
pub fn check_foreign_disk(now: u64, node: usize, disk: &dyn Read) -> CheckerResult {
    let mut is_found = false;
    // Another fault may have damaged values, which this check does not need.
    let scanned = disk.scan_partial(&[], &[u8::MAX], &mut |key, _, _| {
        is_found |= key
            .windows(RESIDENT_DATA.len())
            .any(|part| part == RESIDENT_DATA.as_bytes());
        ControlFlow::Continue(())
    });

    scanned.map_err(|error| Violation::new("residency", now, error.to_string()))?;
    if is_found {
        Err(Violation::new(
            "residency",
            now,
            format!("n{} stores data that must stay in other zones", node + 1),
        ))
    } else {
        Ok(())
    }
}
