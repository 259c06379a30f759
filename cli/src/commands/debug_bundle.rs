//! `kv debug bundle`: writes what is needed to investigate an incident to one archive.
//!
//! It needs no quorum, and includes every node that responds. What is missing is listed in the archive
//! and makes the command fail.
//!
//! Invariant: the archive contains no keys, values or secrets. Messages about damaged data are removed,
//! because they can quote a key.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use az::SaturatingAs;
use flate2::Compression;
use flate2::write::GzEncoder;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Error, NodeAdmin};
use serde_json::json;

use super::control::{self, topology::fetch_topology};
use super::status::{self, NodeStatusResult};
use crate::app::App;
use crate::args::VERSION;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::human_format;

/// The text that replaces a message about damaged data.
const OMITTED: &str = "(omitted, because it may quote a key)";

/// The files of the archive, and descriptions of what could not be collected.
#[derive(Default)]
struct Bundle {
    files: Vec<(String, String)>,
    missing: Vec<String>,
}

pub(super) async fn run(app: &mut App<'_>, file: Option<PathBuf>) -> CommandResult {
    let to_stdout = file.as_deref() == Some(Path::new("-"));
    if to_stdout && (app.out.is_terminal || app.out.json) {
        return Err(Failure::usage(
            "the archive is binary: name a file, or redirect standard output and omit --json",
        ));
    }
    let admin = control::connect(app).await?;
    let (topology, now) = (fetch_topology(&admin).await?, SystemTime::now());
    let bundle = collect(&admin, &topology).await?;
    let time = humantime::format_rfc3339_seconds(now).to_string();
    let name = format!(
        "meridian-{}-{}",
        topology.cluster,
        time.replace([':', '-'], "")
    );
    let archive = bundle.to_archive(&name, now);
    let archive =
        archive.map_err(|error| Failure::other(format!("cannot build the archive: {error}")))?;
    if to_stdout {
        app.out.bytes(&archive)?;
    } else {
        let path = file.unwrap_or_else(|| format!("{name}.tar.gz").into());
        write_new(&path, &archive)?;
        if app.out.json {
            app.out
                .object(&json!({"file": path.to_string_lossy(), "missing": bundle.missing}))?;
        } else {
            app.out.line(&path.to_string_lossy())?;
        }
    }
    for missing in &bundle.missing {
        app.out.hint(&format!("the archive lacks {missing}"));
    }
    if bundle.missing.is_empty() {
        Ok(CommandStatus::Success)
    } else {
        Err(Failure::incomplete())
    }
}

async fn collect(admin: &Admin, topology: &wire::TopologyResponse) -> Result<Bundle, Failure> {
    let (statuses, diagnostics) = tokio::join!(
        admin.each_node(|node| async move {
            node.status(wire::StatusRequest {})
                .await
                .map(without_damage_details)
        }),
        admin.each_node(|node| async move { node.diagnose(wire::DiagnoseRequest {}).await }),
    );
    let mut errors = diagnostics
        .iter()
        .filter_map(|(_, result)| result.as_ref().err());
    if let Some(denied) =
        errors.find(|error| error.reason() == meridian_client::reason::PERMISSION_DENIED)
    {
        return Err(denied.clone().into());
    }
    let mut bundle = Bundle::default();
    bundle.add(
        "status.txt",
        status::status_text(topology, &statuses) + "\n",
    );
    bundle.add(
        "status.json",
        format!("{:#}\n", status::status_json(topology, &statuses)),
    );
    bundle.add("topology.txt", format!("{topology:#?}\n"));
    bundle.add("versions.txt", versions(&statuses, &diagnostics));
    for (node, result) in statuses {
        if let Some(status) = bundle.unless_failed(&node, "status", result) {
            bundle.add(
                &format!("nodes/{}/status.txt", node.node),
                format!("{status:#?}\n"),
            );
        }
    }
    for (node, result) in diagnostics {
        if let Some(report) =
            bundle.unless_failed(&node, "configuration, metrics and events", result)
        {
            let path = |file| format!("nodes/{}/{file}.txt", node.node);
            bundle.add(&path("configuration"), report.configuration);
            bundle.add(&path("metrics"), report.metrics);
            bundle.add(
                &path("events"),
                report.events.iter().map(event_line).collect(),
            );
        }
    }
    if !bundle.missing.is_empty() {
        bundle.add("missing.txt", bundle.missing.join("\n") + "\n");
    }
    Ok(bundle)
}

/// Removes the messages that come from the storage engine.
fn without_damage_details(mut status: wire::StatusResponse) -> wire::StatusResponse {
    let omit = |text: &mut String| {
        if !text.is_empty() {
            OMITTED.clone_into(text);
        }
    };
    if let Some(scrub) = &mut status.scrub {
        omit(&mut scrub.read_error);
        omit(&mut scrub.store_damage);
    }
    status
}

fn versions(
    statuses: &[NodeStatusResult],
    diagnostics: &[(NodeAdmin, Result<wire::DiagnoseResponse, Error>)],
) -> String {
    let rows = statuses.iter().map(|(node, status)| {
        let report = diagnostics
            .iter()
            .find(|(other, _)| other.node == node.node);
        let build = report.and_then(|(_, report)| Some(&report.as_ref().ok()?.build));
        let status = status.as_ref().ok();
        let version = build.or(status.map(|status| &status.version));
        let levels = status.map(|status| format!("{} of {}", status.level, status.level_known));
        let unknown = || "unknown".to_owned();
        [
            node.node.clone(),
            version.cloned().unwrap_or_else(unknown),
            levels.unwrap_or_else(unknown),
        ]
    });
    let table = human_format::table(
        ["node", "version", "feature level"],
        &rows.collect::<Vec<_>>(),
    );
    format!("kv {}\n\n{table}\n", *VERSION)
}

fn event_line(event: &wire::ObservedEvent) -> String {
    let time = |ms| humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms));
    format!(
        "{} {} {}\n",
        time(event.from_ms),
        time(event.to_ms),
        event.description
    )
}

/// Creates the file at `path`. Fails if it exists, and leaves no partial file.
fn write_new(path: &Path, contents: &[u8]) -> Result<(), Failure> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    let write = || {
        let mut file = tempfile::NamedTempFile::new_in(dir.unwrap_or(Path::new(".")))?;
        file.write_all(contents)?;
        file.persist_noclobber(path).map_err(|error| error.error)
    };
    write().map(drop).map_err(|error| {
        Failure::other(format!(
            "cannot create {}: {error}. Name another file, or - for standard output",
            path.display()
        ))
    })
}

impl Bundle {
    fn add(&mut self, path: &str, contents: String) {
        self.files.push((path.to_owned(), contents));
    }

    /// Returns the response, or records that `what` is missing for `node`.
    fn unless_failed<T>(
        &mut self,
        node: &NodeAdmin,
        what: &str,
        result: Result<T, Error>,
    ) -> Option<T> {
        let describe = |error| {
            format!(
                "the {what} of node {}: {}",
                node.node,
                human_format::error(&error)
            )
        };
        result
            .map_err(|error| self.missing.push(describe(error)))
            .ok()
    }

    /// Returns a compressed tar archive with all files in the directory `dir`.
    fn to_archive(&self, dir: &str, now: SystemTime) -> std::io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        for (path, contents) in &self.files {
            let mut header = tar::Header::new_gnu();
            header.set_size(contents.len().saturating_as::<u64>());
            header.set_mode(0o644);
            header.set_mtime(now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
            archive.append_data(&mut header, format!("{dir}/{path}"), contents.as_bytes())?;
        }
        archive.into_inner()?.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_about_damaged_data_are_omitted() {
        let scrub = wire::ScrubStatus {
            read_error: "record user/alice".into(),
            store_damage: "record user/alice".into(),
            ..Default::default()
        };
        let status = without_damage_details(wire::StatusResponse {
            scrub: Some(scrub),
            ..Default::default()
        });
        assert!(!format!("{status:?}").contains("alice"));
        assert_eq!(status.scrub.unwrap().store_damage, OMITTED);
    }

    #[test]
    fn existing_file_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("bundle.tar.gz");
        write_new(&path, b"first").unwrap();
        assert!(write_new(&path, b"second").is_err());
        assert_eq!(std::fs::read(&path).unwrap(), b"first");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
