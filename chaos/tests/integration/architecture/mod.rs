//! The shape of the house: who may import and call whom, and what the pure crates may not touch.

mod calls;
mod circles;
mod crates;
mod impl_blocks;
mod injected_bugs;
mod names;
mod pure;
mod rooms;

use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .to_path_buf()
}

fn manifest(of: &str) -> toml::Table {
    fs::read_to_string(root().join(of).join("Cargo.toml"))
        .unwrap()
        .parse()
        .unwrap()
}

/// Names under the given sections of a manifest.
fn dependencies(of: &str, sections: &[&str]) -> Vec<String> {
    let manifest = manifest(of);
    let tables = sections
        .iter()
        .filter_map(|section| manifest.get(*section)?.as_table());
    tables.flat_map(|table| table.keys().cloned()).collect()
}

fn sources(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}
