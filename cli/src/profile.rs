//! Profiles: named sets of connection settings, stored in `$XDG_CONFIG_HOME/meridian/kv.toml`.
//!
//! Never add a field to this file. Released versions of `kv` reject the entire file if it has an
//! unknown field, and then every command fails. A new setting belongs in a separate file in the
//! same directory.
//!
//! A profile that a newer version wrote is preserved unchanged, and causes an error only for
//! commands that use it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use meridian_tls::{format_parse_error, redact_parse_error};
use serde::{Deserialize, Serialize};
use toml::Table;

use crate::args::{GlobalArgs, ProfileCommand};
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::output_streams::OutputStreams;

/// One named set of connection settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Profile {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) endpoints: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) zone: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) keyspace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) timeout: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ca: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cert: Option<PathBuf>,
}

/// The contents of the profile file: all profiles, and the name of the current one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Profiles {
    #[serde(skip_serializing_if = "Option::is_none")]
    current: Option<String>,
    #[serde(default)]
    profile: BTreeMap<String, Table>,
}

impl Profiles {
    /// Returns the profile called `name`. Without a name, returns the current profile, or an empty
    /// profile if none is selected.
    pub(crate) fn resolve(&self, name: Option<&String>) -> Result<Profile, Failure> {
        let Some(name) = name.or(self.current.as_ref()) else {
            return Ok(Profile::default());
        };
        let table = self.profile.get(name).cloned();
        let table = table.ok_or_else(|| {
            Failure::other(format!(
                "profile {name:?} does not exist. List the profiles with: kv profile list"
            ))
        })?;
        table.try_into().map_err(|error: toml::de::Error| {
            let message = redact_parse_error(error.message());
            Failure::other(format!("profile {name:?} is invalid: {message}"))
        })
    }

    /// Loads the profile file. A missing file contains no profiles.
    pub(crate) fn load() -> Result<Self, Failure> {
        match path() {
            Some(path) => Self::load_from(&path),
            None => Ok(Self::default()),
        }
    }

    fn load_from(path: &Path) -> Result<Self, Failure> {
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(file_error(path, &error)),
        };
        toml::from_str(&text).map_err(|error: toml::de::Error| {
            let offset = error.span().map(|span| span.start);
            file_error(path, &format_parse_error(&text, offset, error.message()))
        })
    }

    fn save(&self) -> Result<(), Failure> {
        let path = path().ok_or_else(|| {
            Failure::other("cannot save the profile: neither XDG_CONFIG_HOME nor HOME is set")
        })?;
        self.save_to(&path)
    }

    fn save_to(&self, path: &Path) -> Result<(), Failure> {
        let text = toml::to_string(self).map_err(|error| file_error(path, &error))?;
        if let Some(dir) = path.parent() {
            std::fs::create_dir_all(dir).map_err(|error| file_error(dir, &error))?;
        }
        std::fs::write(path, text).map_err(|error| file_error(path, &error))
    }
}

fn file_error(path: &Path, error: &impl std::fmt::Display) -> Failure {
    Failure::other(format!("{}: {error}", path.display()))
}

fn path() -> Option<PathBuf> {
    let dir = match std::env::var_os("XDG_CONFIG_HOME") {
        Some(dir) if !dir.is_empty() => PathBuf::from(dir),
        _ => PathBuf::from(std::env::var_os("HOME")?).join(".config"),
    };
    Some(dir.join("meridian/kv.toml"))
}

/// Describes where profiles are stored and how to create or select one. An error message uses this
/// text to explain why no profile was applied.
pub(crate) fn location_hint() -> String {
    match path() {
        None => {
            "profiles are unavailable, because neither XDG_CONFIG_HOME nor HOME is set".to_owned()
        }
        Some(path) if path.exists() => format!(
            "profiles are stored in {}; select one with: kv profile use NAME",
            path.display()
        ),
        Some(path) => format!(
            "the profile file {} does not exist yet; create a profile with: kv profile set NAME --endpoints HOST:PORT",
            path.display()
        ),
    }
}

/// Runs a `kv profile` subcommand.
pub(crate) fn run(
    command: ProfileCommand,
    global: &GlobalArgs,
    out: &mut OutputStreams,
) -> CommandResult {
    let mut profiles = Profiles::load()?;
    match command {
        ProfileCommand::List => {
            for name in profiles.profile.keys() {
                let is_current = profiles.current.as_ref() == Some(name);
                if out.json {
                    out.object(&serde_json::json!({"profile": name, "in_use": is_current}))?;
                    continue;
                }
                out.line(&format!(
                    "{name}{}",
                    if is_current { " (in use)" } else { "" }
                ))?;
            }
            return Ok(CommandStatus::Success);
        }
        ProfileCommand::Use { name } => {
            check_exists(&profiles, &name)?;
            profiles.current = Some(name);
        }
        ProfileCommand::Set { name } => {
            let table = Table::try_from(from_flags(global));
            let table = table.map_err(|error| Failure::other(error.to_string()))?;
            profiles.profile.insert(name, table);
        }
        ProfileCommand::Delete { name } => {
            check_exists(&profiles, &name)?;
            profiles.profile.remove(&name);
            profiles.current = profiles.current.filter(|current| *current != name);
        }
    }
    profiles.save()?;
    Ok(CommandStatus::Success)
}

fn check_exists(profiles: &Profiles, name: &str) -> Result<(), Failure> {
    if profiles.profile.contains_key(name) {
        Ok(())
    } else {
        Err(Failure::other(format!(
            "profile {name:?} does not exist. List the profiles with: kv profile list"
        )))
    }
}

/// Makes `path` absolute, so that the profile also works from other working directories.
fn absolute_path(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

fn from_flags(global: &GlobalArgs) -> Profile {
    Profile {
        endpoints: global.endpoints.clone(),
        zone: global.zone.clone(),
        keyspace: global.keyspace.clone(),
        timeout: global
            .timeout
            .map(|timeout| humantime::format_duration(timeout).to_string()),
        ca: global.ca.as_deref().map(absolute_path),
        cert: global.cert.as_deref().map(absolute_path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes `text` to a profile file in a temporary directory, and returns the directory and the
    /// file's path.
    fn write_profile_file(text: &str) -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kv.toml");
        std::fs::write(&path, text).unwrap();
        (dir, path)
    }

    fn all_flags() -> GlobalArgs {
        GlobalArgs {
            endpoints: vec!["a:1".to_owned()],
            zone: Some("a".to_owned()),
            keyspace: Some("k".to_owned()),
            timeout: Some(std::time::Duration::from_secs(5)),
            ca: Some("/ca.crt".into()),
            cert: Some("/alice.crt".into()),
            user: Some("alice".to_owned()),
            password_file: Some("/password".into()),
            session: Some("session".to_owned()),
            forward: true,
            via_endpoint: true,
            json: true,
            profile: Some("home".to_owned()),
        }
    }

    #[test]
    fn profiles_round_trip_through_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("meridian/kv.toml");
        let home = from_flags(&all_flags());
        let profiles = Profiles {
            current: Some("home".to_owned()),
            profile: BTreeMap::from([("home".to_owned(), Table::try_from(&home).unwrap())]),
        };
        profiles.save_to(&path).unwrap();
        let read = Profiles::load_from(&path).unwrap();
        assert_eq!(read, profiles);
        assert_eq!(read.resolve(None).unwrap(), home);
    }

    #[test]
    fn only_fields_known_to_released_versions_are_written() {
        let written = Table::try_from(from_flags(&all_flags())).unwrap();
        let fields: Vec<&str> = written.keys().map(String::as_str).collect();
        let known = ["ca", "cert", "endpoints", "keyspace", "timeout", "zone"];
        assert_eq!(fields, known, "b61ec86 refuses the file for any other");
    }

    #[test]
    fn profile_from_a_newer_version_is_preserved_and_fails_only_when_used() {
        let newer =
            "[profile.home]\nendpoints = [\"a:1\"]\n\n[profile.later]\ncolour = \"MIGHAgEA\"\n";
        let (_dir, path) = write_profile_file(newer);
        let profiles = Profiles::load_from(&path).unwrap();
        let resolve = |name: &str| profiles.resolve(Some(&name.to_owned()));
        assert_eq!(resolve("home").unwrap().endpoints, ["a:1"]);
        let failure = crate::human_format::failure(&resolve("later").unwrap_err()).unwrap();
        assert!(
            failure.contains("`colour`") && !failure.contains("MIGH"),
            "{failure}"
        );
        assert!(resolve("none").is_err());
        profiles.save_to(&path).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), newer);
    }

    #[test]
    fn configuration_reference_lists_exactly_the_profile_keys() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let page = std::fs::read_to_string(root.join("docs/reference/configuration.md")).unwrap();
        let (_, rest) = page.split_once("\n## kv settings and profiles\n").unwrap();
        let section = rest.split("\n## ").next().unwrap();
        let rows = section.lines().filter_map(|line| line.strip_prefix("| `"));
        let mut documented: Vec<&str> = rows.filter_map(|row| row.split('`').next()).collect();
        documented.sort_unstable();
        let written = Table::try_from(from_flags(&all_flags())).unwrap();
        let fields: Vec<&str> = written.keys().map(String::as_str).collect();
        assert_eq!(documented, fields);
    }

    #[test]
    fn invalid_file_is_named_in_the_error() {
        let (_dir, path) = write_profile_file("curent = 1");
        let failure = Profiles::load_from(&path).unwrap_err();
        assert!(
            crate::human_format::failure(&failure)
                .unwrap()
                .contains("kv.toml")
        );
    }

    #[test]
    fn missing_file_contains_no_profiles() {
        let dir = tempfile::tempdir().unwrap();
        let profiles = Profiles::load_from(&dir.path().join("none")).unwrap();
        assert_eq!(profiles, Profiles::default());
    }
}
