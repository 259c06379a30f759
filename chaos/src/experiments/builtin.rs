//! The built-in experiments, which are compiled into `kv-chaos`.

/// Expands a list of experiment names to an array of `(name, file contents)` pairs.
macro_rules! experiments {
    ($($name:literal),* $(,)?) => {
        [$(($name, include_str!(concat!("../../experiments/", $name, ".toml")))),*]
    };
}

/// The name and TOML definition of each built-in experiment.
pub(super) const ALL: [(&str, &str); 22] = experiments![
    "zone-cut",
    "one-way",
    "bridge",
    "cut-link",
    "flapping",
    "slow-link",
    "leader-killed",
    "leader-paused",
    "read-leases",
    "zone-killed",
    "power-lost",
    "rolling-restart",
    "clocks",
    "full-disk",
    "slow-disk",
    "overload",
    "delete-in-cut",
    "mirror-killed",
    "altered-in-cut",
    "coordinator-killed",
    "bank-cut",
    "home-lost",
];

/// Returns the TOML definition of the built-in experiment `name`.
pub(super) fn find_definition(name: &str) -> Option<&'static str> {
    let found = ALL.iter().find(|(other, _)| *other == name);
    found.map(|(_, text)| *text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiments::file;

    #[test]
    fn every_experiment_parses_and_has_a_description_and_faults() {
        for (name, text) in ALL {
            let experiment =
                file::parse(name, text).unwrap_or_else(|error| panic!("{name}: {error}"));
            assert!(
                !experiment.about.is_empty() && !experiment.faults.is_empty(),
                "{name}"
            );
        }
    }

    #[test]
    fn every_file_is_listed() {
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/experiments");
        assert_eq!(std::fs::read_dir(dir).unwrap().count(), ALL.len());
    }
}
