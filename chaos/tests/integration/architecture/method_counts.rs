//! Limits the number of methods of the largest types, so that new behavior gets a type of its own.

use super::impl_blocks::implemented_type;
use super::layers::{SourceFile, read_sources};

/// The most methods that each type may have, with its crate. Never raise a limit; lower it when a type shrinks.
const METHODS_MAX: &[(&str, &str, usize)] = &[
    ("node/core", "Group", 239),
    ("node/core", "Core", 210),
    ("node/core", "Applier", 204),
    ("chaos/sim", "Cluster", 60),
];

/// Counts the functions in the inherent `impl` blocks of the type `name`.
fn count_methods(name: &str, source: &SourceFile) -> usize {
    let mut is_inside = false;
    let methods = source.code.lines().filter(|line| {
        if line.starts_with(['i', '}']) {
            is_inside = implemented_type(line) == Some(name) && !line.contains(" for ");
        }
        let item = line
            .strip_prefix("    ")
            .filter(|item| !item.starts_with(' '));
        is_inside && item.is_some_and(|item| item.split(' ').any(|word| word == "fn"))
    });
    methods.count()
}

#[test]
fn largest_types_gain_no_methods() {
    for (directory, name, max) in METHODS_MAX {
        let sources = read_sources(directory);
        let count: usize = sources
            .iter()
            .map(|source| count_methods(name, source))
            .sum();
        assert!(
            (1..=*max).contains(&count),
            "{name} has {count} methods, and may have {max}: give the new behavior a type of its own"
        );
    }
}

#[test]
fn only_inherent_methods_of_the_type_are_counted() {
    let text = "impl Core {\n    fn a() {\n        fn inner() {}\n    }\n    pub const fn b() {}\n}\n\
                impl Drop for Core {\n    fn drop() {}\n}\nimpl Group {\n    fn c() {}\n}\n";
    assert_eq!(count_methods("Core", &SourceFile::new("core.rs", text)), 2);
}
