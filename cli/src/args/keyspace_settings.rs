//! The options that nodes receive as named settings of a keyspace.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use meridian_backup::STRICT_ZONES;

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct SettingArgs {
    /// Reject writes that add data once the keyspace has this size, such as 10GiB [default for a new keyspace: none]
    #[arg(long, value_name = "SIZE", value_parser = super::usage::max_size)]
    pub(crate) max_size: Option<u64>,
    /// Keep the leaders in each zone gathered on one node, or spread over all. `auto`, the default, spreads them only while a node is busy
    #[arg(long, value_name = "LAYOUT", value_parser = ["auto", "gathered", "spread"])]
    pub(crate) leaders: Option<String>,
    /// Keep changes for this long, such as 24h, so that watches can resume. Older ones are not served. A disk budget limits them.
    /// `default` keeps the last 16 MiB of each shard
    #[arg(long, value_name = "DURATION", value_parser = super::usage::history)]
    pub(crate) history: Option<Duration>,
    /// Whether an async keyspace with several zones rejects leases and locks, or grants each of them once in every zone [default for a
    /// new keyspace: reject]
    #[arg(long, value_name = "POLICY", value_parser = ["reject", "per-zone"])]
    pub(crate) locks: Option<String>,
}

impl SettingArgs {
    /// Returns the text of the settings that were given. Each command has its own form of `--strict-zones`.
    pub(crate) fn to_wire(&self, strict_zones: Option<bool>) -> BTreeMap<String, String> {
        let settings = [
            ("max-size", self.max_size.map(|bytes| bytes.to_string())),
            ("leaders", self.leaders.clone()),
            ("locks", self.locks.clone()),
            (
                "history",
                self.history
                    .map(|time| time.as_micros().div_ceil(1_000).to_string()),
            ),
            (
                STRICT_ZONES,
                strict_zones.map(|is_on| if is_on { "on" } else { "off" }.to_owned()),
            ),
        ];
        let given = settings
            .into_iter()
            .filter_map(|(name, text)| Some((name.to_owned(), text?)));
        given.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::Command;

    use super::*;
    use crate::args::{AlterArgs, NewKeyspaceArgs};

    const PAGE: &str = include_str!("../../../docs/reference/keyspace-options.md");

    fn flags<T: Args>() -> BTreeSet<String> {
        let command = T::augment_args(Command::new("kv"));
        let names = command.get_arguments().filter_map(clap::Arg::get_long);
        names.map(|name| format!("`--{name}`")).collect()
    }

    /// Returns the options in the table of `page` that differ from those of `kv`.
    fn differences(page: &str) -> Vec<String> {
        let rows = page.lines().filter(|line| line.starts_with("| `--"));
        let cells = rows.map(|row| row.split('|').map(str::trim).collect::<Vec<_>>());
        let documented: BTreeSet<_> = cells
            .map(|cells| (cells[1].to_owned(), cells[5] != "no"))
            .collect();

        let alterable = flags::<AlterArgs>();
        let actual = flags::<NewKeyspaceArgs>()
            .into_iter()
            .map(|flag| (flag.clone(), alterable.contains(&flag)));
        let actual: BTreeSet<_> = actual.collect();
        documented
            .symmetric_difference(&actual)
            .map(|(flag, _)| flag.clone())
            .collect()
    }

    #[test]
    fn manual_has_every_option_of_a_keyspace_and_says_whether_it_can_change() {
        assert_eq!(differences(PAGE), [""; 0]);
    }

    #[test]
    fn wrong_row_of_the_manual_is_found() {
        assert_eq!(
            differences(&PAGE.replace("| `--ack` |", "| `--acks` |")),
            ["`--ack`", "`--acks`"]
        );
    }
}
