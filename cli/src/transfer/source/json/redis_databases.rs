//! Keeps the databases of a Redis dump apart, because they can have keys with the same name.

use super::object::JsonObject;
use crate::transfer::source::ambiguous_format::Ambiguity;
use crate::transfer::source::field_mapping::Rules;

/// Remembers the database of the first record of a dump.
#[derive(Default)]
pub(super) struct DatabaseFilter(Option<u32>);

impl DatabaseFilter {
    /// Returns whether `object` is imported. Fails if the dump has several databases, and the options select none.
    pub(super) fn admits(
        &mut self,
        object: &JsonObject<'_>,
        rules: &Rules,
    ) -> Result<bool, Ambiguity> {
        let database = object
            .field("db")
            .filter(|_| object.redis_type().is_some())
            .and_then(|number| number.parse().ok());
        match (database, rules.database) {
            (Some(database), Some(selected)) => Ok(database == selected),
            (None, Some(_)) => Err("--database applies only to dumps of Redis with the fields db and type; omit --database".into()),
            (Some(database), None) if !rules.ignores("db") && *self.0.get_or_insert(database) != database => {
                let [first, other] = [self.0.unwrap_or(database), database].map(|number| number.to_string());
                let message = format!(
                    "the dump has several Redis databases ({first} and {other}); import each with --database N, into its own keyspace \
                     or with its own --key-prefix, or use --ignore db to merge them"
                );
                Err(Ambiguity::new(message).or_each("--database", &[&first, &other]))
            }
            (_, None) => Ok(true),
        }
    }
}
