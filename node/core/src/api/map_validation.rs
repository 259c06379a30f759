//! Validation of map updates, and of user keys that would collide with subkeys (the internal keys
//! that store the fields of maps).

use std::collections::BTreeSet;

use meridian_causal::{Content, MapChange, SUBKEY_PREFIX};

use crate::error::Error;
use crate::limits::{
    FIELD_SIZE_BYTES_MAX, MAP_UPDATE_BYTES_MAX, MAP_UPDATE_FIELDS_MAX, VALUE_SIZE_BYTES_MAX,
};

/// Rejects a key that starts with the prefix reserved for subkeys, the internal keys that store the
/// fields of maps.
pub fn check_unreserved(key: &[u8]) -> Result<(), Error> {
    if key.starts_with(SUBKEY_PREFIX) {
        let prefix = SUBKEY_PREFIX.escape_ascii();
        return Err(invalid(format!(
            "keys that start with {prefix} are reserved for internal use"
        )));
    }
    Ok(())
}

/// Rejects a map update that is invalid for any map: one that is empty, is too large or repeats a
/// field.
pub fn check_fields(content: &Content) -> Result<(), Error> {
    content.fields().map_or(Ok(()), check_change)
}

fn check_change(change: &MapChange) -> Result<(), Error> {
    if change.fields.is_empty() {
        return Err(invalid(
            "a map update must specify at least one field".to_owned(),
        ));
    }
    check_limit(
        "the number of fields in the map update",
        change.fields.len(),
        MAP_UPDATE_FIELDS_MAX,
    )?;
    check_limit(
        "the size of the map update in bytes",
        change.size_bytes(),
        MAP_UPDATE_BYTES_MAX,
    )?;
    let mut names = BTreeSet::new();
    for (name, change) in &change.fields {
        let value_bytes = change.value().map_or(0, bytes::Bytes::len);
        check_limit(
            "the size of a field's value in bytes",
            value_bytes,
            VALUE_SIZE_BYTES_MAX,
        )?;
        check_limit(
            "the length of a field name in bytes",
            name.len(),
            FIELD_SIZE_BYTES_MAX,
        )?;
        if name.starts_with(meridian_causal::MEMBER_PREFIX) {
            let prefix = meridian_causal::MEMBER_PREFIX.escape_ascii();
            return Err(invalid(format!(
                "field names that start with {prefix} are reserved for internal use"
            )));
        }
        if !names.insert(name) {
            return Err(invalid(format!(
                "field {} appears twice in the same map update",
                name.escape_ascii()
            )));
        }
    }
    Ok(())
}

fn check_limit(quantity: &str, actual: usize, limit: usize) -> Result<(), Error> {
    if actual > limit {
        return Err(Error::too_large(quantity, actual, limit));
    }
    Ok(())
}

const fn invalid(message: String) -> Error {
    Error::InvalidArgument { message }
}
