//! Checks that each layer of the server and of the client imports only from lower layers. A layer is a top-level module
//! of its crate.

use super::layers::{SourceFile, read_sources};

/// The layers, lowest first. A layer may import only from those that are listed before it, without
/// exceptions.
const SERVER: &[&str] = &[
    "limits",
    "support",
    "memory",
    "config",
    "datadir",
    "salvage",
    "api_error",
    "cluster",
    "status",
    "access",
    "connections",
    "convert",
    "redis_state",
    "usage",
    "history",
    "metrics",
    "links",
    "cores",
    "core_client",
    "scrub",
    "reports",
    "rebuild",
    "erasure",
    "peer_service",
    "exporter",
    "service",
    "console",
    "monitors",
    "lib",
];

/// The layers of the client, in the same way.
const CLIENT: &[&str] = &[
    "abort_on_drop",
    "reason",
    "values",
    "retries",
    "connection",
    "routing",
    "cache_state",
    "node_admin",
    "calls",
    "admin",
    "keys",
    "collections",
    "lease",
    "transaction",
    "watch",
    "cache",
    "parts",
    "lib",
];

/// Returns the position of the layer that `path` begins with.
fn position(layers: &[&str], path: &str) -> Option<usize> {
    let mut words = path.split(|character: char| !character.is_alphanumeric() && character != '_');
    let layer = words.next()?;
    layers.iter().position(|name| *name == layer)
}

/// Returns the paths in a file that lead from the crate's root to a higher layer. A path that names no
/// single layer, such as `crate::{a, b}`, is returned too, because it could hide one.
fn upward_imports<'a>(layers: &[&str], source: &'a SourceFile) -> Vec<&'a str> {
    let depth = source.name.trim_end_matches("/mod.rs").split('/').count();
    let own = position(layers, &source.layer);

    let roots = ["crate::".to_owned(), "super::".repeat(depth)];
    let paths = roots
        .iter()
        .flat_map(|root| source.code.split(root).skip(1));
    paths
        .filter(|path| position(layers, path).is_none() || position(layers, path) > own)
        .filter_map(|path| path.lines().next())
        .collect()
}

#[test]
fn server_layers_import_only_from_lower_layers() {
    check("node/server", SERVER);
}

#[test]
fn client_layers_import_only_from_lower_layers() {
    check("client", CLIENT);
}

fn check(directory: &str, layers: &[&str]) {
    let sources = read_sources(directory);
    let mut found = Vec::new();
    for source in &sources {
        let SourceFile { layer, name, .. } = source;
        assert!(
            position(layers, layer).is_some(),
            "module {layer} is missing from the layers"
        );
        found.extend(
            upward_imports(layers, source)
                .iter()
                .map(|path| format!("{name}: {path}")),
        );
    }

    assert!(
        found.is_empty(),
        "imports from higher layers:\n{}",
        found.join("\n")
    );
    for layer in layers {
        assert!(
            sources.iter().any(|source| source.layer == *layer),
            "{layer} is a layer, but does not exist"
        );
    }
}

#[test]
fn every_spelling_of_an_upward_import_is_reported() {
    let found = |name: &str, text: &str| upward_imports(SERVER, &SourceFile::new(name, text)).len();

    assert_eq!(found("links/mod.rs", "use crate::cores::Cores;"), 1);
    assert_eq!(found("links/mod.rs", "let x = crate::service::call(y);"), 1);
    assert_eq!(found("links/mod.rs", "use super::cores::Cores;"), 1);
    assert_eq!(
        found("links/pacing.rs", "use super::super::cores::Cores;"),
        1
    );
    assert_eq!(found("links/pacing.rs", "use crate::{limits, cores};"), 1);
    assert_eq!(found("datadir.rs", "use super::cores::Cores;"), 1);
}

#[test]
fn imports_from_the_same_or_a_lower_layer_are_allowed() {
    let text = "use super::cores;\nuse crate::links::Links;\nuse crate::metrics::Metrics; // crate::cores\n";

    assert!(upward_imports(SERVER, &SourceFile::new("links/pacing.rs", text)).is_empty());
}
