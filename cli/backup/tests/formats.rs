//! Checks that backups made by earlier releases remain readable. The `format-1` fixture was made by
//! two runs of `kv backup create`, and must never change.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test may panic"
)]

use std::path::Path;

use meridian_backup::{
    FrameReader, KeyspaceManifest, LayerMerger, Manifest, MergeStep, ShardManifest,
};

fn read(path: &str) -> Vec<u8> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/format-1");
    std::fs::read(root.join(path)).unwrap()
}

fn sample(id: &str) -> KeyspaceManifest {
    let manifest = Manifest::from_bytes(&read(&format!("backups/{id}/manifest.json"))).unwrap();
    assert_eq!(manifest.id.to_string(), id);
    manifest.keyspace("sample").unwrap().clone()
}

/// Merges the full and incremental backups of `shard`, and formats each key with its versions. A
/// deleted version appears as a dash.
fn read_shard(shard: &ShardManifest) -> Vec<String> {
    let mut layers: Vec<Vec<FrameReader>> = Vec::new();
    for layer in &shard.layers {
        let frames = layer.objects.iter().rev();
        let frames =
            frames.map(|object| FrameReader::open(object, read(&object.path).into()).unwrap());
        layers.push(frames.collect());
    }
    let mut merge = LayerMerger::new(layers.len());
    let mut lines = Vec::new();
    loop {
        match merge.step() {
            MergeStep::Done => return lines,
            MergeStep::NeedsEntries(layer) => {
                let open = layers[layer].last_mut();
                let entries = open.and_then(|frames| frames.next_frame().unwrap());
                if entries.is_none() && layers[layer].len() > 1 {
                    layers[layer].pop();
                } else {
                    merge.feed(layer, entries).unwrap();
                }
            }
            MergeStep::Entry(entry) => {
                let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                let versions = entry.versions.iter().map(|version| {
                    if version.deleted {
                        "-".to_owned()
                    } else {
                        text(&version.value)
                    }
                });
                let versions: Vec<_> = versions.collect();
                lines.push(format!("{}: {}", text(&entry.key), versions.join(" ")));
            }
        }
    }
}

#[test]
fn full_backup_in_format_1_is_readable() {
    let keyspace = sample("20261222T022805Z");
    let shard = &keyspace.shards[0];
    assert_eq!(
        read_shard(shard),
        [
            "both: kept -",
            "code: 1234",
            "greeting: hello",
            "locked: ",
            "old: gone"
        ]
    );
    assert!(shard.digest.is_some());
    assert_eq!((shard.counts().leased, shard.counts().expiring), (1, 1));
}

#[test]
fn incremental_backup_in_format_1_is_merged_with_its_base() {
    let keyspace = sample("20261222T022809Z");
    assert_eq!(
        read_shard(&keyspace.shards[0]),
        ["both: kept -", "code: 1234", "greeting: howdy"]
    );
}
