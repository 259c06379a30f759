//! Decides which log lines are written, according to `RUST_LOG`.

use tracing_subscriber::EnvFilter;

/// Returns the filter for the value of `RUST_LOG`, or the level `info` if that is unset or invalid.
///
/// The `audit` target, which records who changed the cluster, is enabled at any log level unless
/// `setting` configures that target explicitly.
pub fn log_filter(setting: Option<&str>) -> EnvFilter {
    let parsed =
        setting.and_then(|setting| EnvFilter::builder().parse(for_all_crates(setting)).ok());
    let filter = parsed.unwrap_or_else(|| EnvFilter::new("info"));
    if filter.to_string().contains("audit") {
        return filter;
    }
    match "audit=info".parse() {
        Ok(directive) => filter.add_directive(directive),
        Err(_) => filter,
    }
}

/// Repeats each directive for a module of `meridian_node` for the crate that has that module. A
/// target is a module path, and operators need not know how the node is divided into crates.
fn for_all_crates(setting: &str) -> String {
    let aliases = setting.split(',').filter_map(|directive| {
        let module = directive.trim().strip_prefix("meridian_node::")?;
        Some(match module.strip_prefix("redis") {
            Some(rest) if !rest.starts_with('_') => format!("meridian_node_redis{rest}"),
            Some(_) | None => format!("meridian_node_server::{module}"),
        })
    });
    let directives: Vec<String> = aliases.chain([setting.to_owned()]).collect();
    directives.join(",")
}

#[cfg(test)]
mod tests {
    use tracing::{Level, enabled};
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    /// Returns whether debug lines of the cores, the Redis front end and startup, and audit lines, are written.
    fn written(setting: &str) -> [bool; 4] {
        let subscriber = tracing_subscriber::registry().with(log_filter(Some(setting)));
        tracing::subscriber::with_default(subscriber, || {
            [
                enabled!(target: "meridian_node_server::cores::event_loop", Level::DEBUG),
                enabled!(target: "meridian_node_redis::scripts", Level::DEBUG),
                enabled!(target: "meridian_node::run", Level::DEBUG),
                enabled!(target: "audit", Level::INFO),
            ]
        })
    }

    #[test]
    fn filter_for_the_node_or_one_of_its_modules_applies_in_every_crate() {
        assert_eq!(written("meridian_node=debug"), [true, true, true, true]);
        assert_eq!(
            written("warn,meridian_node::cores=debug"),
            [true, false, false, true]
        );
        assert_eq!(
            written("meridian_node::redis=debug,audit=off"),
            [false, true, false, false]
        );
        assert_eq!(
            written("debug,meridian_node::redis::scripts=info"),
            [true, false, true, true]
        );
    }

    #[test]
    fn invalid_filter_means_the_default_level() {
        assert_eq!(
            written("meridian_node::cores=loud"),
            [false, false, false, true]
        );
    }
}
