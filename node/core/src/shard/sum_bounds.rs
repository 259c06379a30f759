//! Checks the bounds of increments when they are applied, so that a client needs no read and causes no conflict.

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, FieldChange, GroupedVersion};

use super::applier::{Applier, LoadedKey};
use super::write::{WriteRejection, incremented_value};
use crate::api::write::{SumBounds, WriteIntent};
use crate::error::Error;

impl Applier<'_, '_, '_> {
    /// Like `plan_write` for a blind write, but rejects it if a sum would leave its bounds.
    pub(super) fn plan_bounded_write(
        &self,
        key: &Bytes,
        state: &LoadedKey,
        all_bounds: &[SumBounds],
        content: &Content,
    ) -> Result<Result<CausalContext, WriteRejection>, Error> {
        let replaced = match self.plan_write(key, state, &WriteIntent::Blind, content)? {
            Ok(replaced) => replaced,
            Err(rejection) => return Ok(Err(rejection)),
        };

        for bounds in all_bounds {
            let increment = match &bounds.field {
                Some(name) => self.field_increment(key, state, name, content)?,
                None => self.counter_increment(state, &replaced, content),
            };
            let Some((value, by)) = increment else {
                let message = "a bound names no counter that the write increments".to_owned();
                return Ok(Err(WriteRejection::Other(Error::InvalidArgument {
                    message,
                })));
            };

            let checked = if self.injected_bugs.bounds_ignore_increment.is_on() {
                value
            } else {
                value.saturating_add(by)
            };
            if !(bounds.min..=bounds.max).contains(&checked) {
                let (key, field) = (key.to_vec(), bounds.field.as_deref().map(<[u8]>::to_vec));
                return Ok(Err(WriteRejection::Other(Error::OutOfBounds {
                    key,
                    field,
                    value,
                    by,
                })));
            }
        }
        Ok(Ok(replaced))
    }

    /// Returns the counter's value, and the amount that `content` adds to it.
    fn counter_increment(
        &self,
        state: &LoadedKey,
        replaced: &CausalContext,
        content: &Content,
    ) -> Option<(i64, i64)> {
        let resolved = state
            .set
            .resolve_write(content, replaced, self.peek_dot())
            .ok()?;
        let by = content.delta()?;
        Some((incremented_value(content, &resolved)?.checked_sub(by)?, by))
    }

    fn field_increment(
        &self,
        key: &Bytes,
        state: &LoadedKey,
        name: &Bytes,
        content: &Content,
    ) -> Result<Option<(i64, i64)>, Error> {
        let mut changes = content
            .fields()
            .into_iter()
            .flat_map(|change| &change.fields);
        let Some((_, FieldChange::Add(by))) = changes.find(|(changed, _)| changed == name) else {
            return Ok(None);
        };

        let set = self.load_field(key, state, name)?;
        let current = set.field_version(state.subkeys.unwrap_or_default().cutoff_ms);
        Ok(current
            .as_ref()
            .map_or(Some(0), GroupedVersion::number)
            .map(|value| (value, *by)))
    }
}
