//! Checks the architecture: dependencies between crates and between the layers of the core and of
//! the server, import cycles, and that the pure (deterministic, I/O-free) crates use no forbidden APIs.
//!
//! The checks scan the source text without a compiler, so they rely on rustfmt's formatting.

mod crate_dependencies;
mod impl_blocks;
mod import_cycles;
mod injected_bugs;
mod layers;
mod method_counts;
mod module_layers;
mod name_resolution;
mod pure_crates;
mod upward_calls;

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the root directory of the repository.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .to_path_buf()
}

/// Parses the `Cargo.toml` in `directory`, which is relative to the repository root.
fn manifest(directory: &str) -> toml::Table {
    fs::read_to_string(root().join(directory).join("Cargo.toml"))
        .unwrap()
        .parse()
        .unwrap()
}

/// Returns the names of the dependencies in the given sections of a crate's manifest.
fn dependencies(directory: &str, sections: &[&str]) -> Vec<String> {
    let manifest = manifest(directory);
    let tables = sections
        .iter()
        .filter_map(|section| manifest.get(*section)?.as_table());
    tables.flat_map(|table| table.keys().cloned()).collect()
}

/// Appends all Rust files under `directory` to `found`.
fn collect_rust_files(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect_rust_files(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}
