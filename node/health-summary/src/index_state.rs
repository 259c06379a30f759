//! Describes the state of a secondary index.

use meridian_proto::admin::v1 as wire;

/// Formats whether an index is ready, and otherwise the progress of its build.
pub fn format_index_state(index: &wire::Index) -> String {
    let building = (!index.building_zones.is_empty()).then(|| {
        let (zones, built, groups) = (
            index.building_zones.join(", "),
            index.groups_built,
            index.groups,
        );
        format!("building in {zones} ({built} of {groups} groups done)")
    });
    let paused =
        (!index.pause_reason.is_empty()).then(|| format!("paused by {}", index.pause_reason));
    let unknown = (!index.unreported_zones.is_empty())
        .then(|| format!("unknown in {}", index.unreported_zones.join(", ")));

    let parts = [
        index.ready.then(|| "ready".to_owned()),
        building,
        paused,
        unknown,
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}
