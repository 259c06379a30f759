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

use meridian_tls::{at_line, without_content};
use serde::{Deserialize, Serialize};
use toml::Table;

use crate::args::{Global, ProfileCommand};
use crate::exit::{Done, Failure, Outcome};
use crate::out::Out;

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
    pub(crate) fn wanted(&self, name: Option<&String>) -> Result<Profile, Failure> {
        let Some(name) = name.or(self.current.as_ref()) else {
            return Ok(Profile::default());
        };
        let kept = self.profile.get(name).cloned();
        let kept = kept.ok_or_else(|| {
            Failure::other(format!(
                "profile {name:?} does not exist. List the profiles with: kv profile list"
            ))
        })?;
        kept.try_into().map_err(|error: toml::de::Error| {
            let what = without_content(error.message());
            Failure::other(format!("profile {name:?} is invalid: {what}"))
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
            Err(error) => return Err(at(path, &error)),
        };
        toml::from_str(&text).map_err(|error: toml::de::Error| {
            let begins = error.span().map(|span| span.start);
            at(path, &at_line(&text, begins, error.message()))
        })
    }

    fn save(&self) -> Result<(), Failure> {
        let path = path().ok_or_else(|| {
            Failure::other("cannot save the profile: neither XDG_CONFIG_HOME nor HOME is set")
        })?;
        self.save_to(&path)
    }

    fn save_to(&self, path: &Path) -> Result<(), Failure> {
        let text = toml::to_string(self).map_err(|error| at(path, &error))?;
        if let Some(folder) = path.parent() {
            std::fs::create_dir_all(folder).map_err(|error| at(folder, &error))?;
        }
        std::fs::write(path, text).map_err(|error| at(path, &error))
    }
}

fn at(path: &Path, error: &impl std::fmt::Display) -> Failure {
    Failure::other(format!("{}: {error}", path.display()))
}

fn path() -> Option<PathBuf> {
    let folder = match std::env::var_os("XDG_CONFIG_HOME") {
        Some(folder) if !folder.is_empty() => PathBuf::from(folder),
        _ => PathBuf::from(std::env::var_os("HOME")?).join(".config"),
    };
    Some(folder.join("meridian/kv.toml"))
}

/// Describes where profiles are stored and how to create or select one. An error message uses this
/// text to explain why no profile was applied.
pub(crate) fn whereabouts() -> String {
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
pub(crate) fn run(command: ProfileCommand, global: &Global, out: &mut Out) -> Outcome {
    let mut profiles = Profiles::load()?;
    match command {
        ProfileCommand::List => {
            for name in profiles.profile.keys() {
                let used = profiles.current.as_ref() == Some(name);
                out.line(&format!("{name}{}", if used { " (in use)" } else { "" }))?;
            }
            return Ok(Done::AsAsked);
        }
        ProfileCommand::Use { name } => {
            known(&profiles, &name)?;
            profiles.current = Some(name);
        }
        ProfileCommand::Set { name } => {
            let kept = Table::try_from(from_flags(global));
            let kept = kept.map_err(|error| Failure::other(error.to_string()))?;
            profiles.profile.insert(name, kept);
        }
        ProfileCommand::Delete { name } => {
            known(&profiles, &name)?;
            profiles.profile.remove(&name);
            profiles.current = profiles.current.filter(|current| *current != name);
        }
    }
    profiles.save()?;
    Ok(Done::AsAsked)
}

fn known(profiles: &Profiles, name: &str) -> Result<(), Failure> {
    if profiles.profile.contains_key(name) {
        Ok(())
    } else {
        Err(Failure::other(format!(
            "profile {name:?} does not exist. List the profiles with: kv profile list"
        )))
    }
}

/// Makes `path` absolute, so that the profile also works from other working directories.
fn from_anywhere(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

fn from_flags(global: &Global) -> Profile {
    Profile {
        endpoints: global.endpoints.clone(),
        zone: global.zone.clone(),
        keyspace: global.keyspace.clone(),
        timeout: global
            .timeout
            .map(|timeout| humantime::format_duration(timeout).to_string()),
        ca: global.ca.as_deref().map(from_anywhere),
        cert: global.cert.as_deref().map(from_anywhere),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes `text` to a profile file in a temporary directory, and returns the directory and the
    /// file's path.
    fn kept(text: &str) -> (tempfile::TempDir, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("kv.toml");
        std::fs::write(&path, text).unwrap();
        (folder, path)
    }

    fn all_flags() -> Global {
        Global {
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
            json: true,
            profile: Some("home".to_owned()),
        }
    }

    #[test]
    fn profiles_survive_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("meridian/kv.toml");
        let home = from_flags(&all_flags());
        let profiles = Profiles {
            current: Some("home".to_owned()),
            profile: BTreeMap::from([("home".to_owned(), Table::try_from(&home).unwrap())]),
        };
        profiles.save_to(&path).unwrap();
        let read = Profiles::load_from(&path).unwrap();
        assert_eq!(read, profiles);
        assert_eq!(read.wanted(None).unwrap(), home);
    }

    #[test]
    fn released_programs_know_every_field_that_is_written() {
        let written = Table::try_from(from_flags(&all_flags())).unwrap();
        let fields: Vec<&str> = written.keys().map(String::as_str).collect();
        let known = ["ca", "cert", "endpoints", "keyspace", "timeout", "zone"];
        assert_eq!(fields, known, "b61ec86 refuses the file for any other");
    }

    #[test]
    fn a_profile_of_a_later_program_hinders_only_who_uses_it_and_is_kept() {
        let later =
            "[profile.home]\nendpoints = [\"a:1\"]\n\n[profile.later]\ncolour = \"MIGHAgEA\"\n";
        let (_folder, path) = kept(later);
        let profiles = Profiles::load_from(&path).unwrap();
        let wanted = |name: &str| profiles.wanted(Some(&name.to_owned()));
        assert_eq!(wanted("home").unwrap().endpoints, ["a:1"]);
        let failure = crate::human::failure(&wanted("later").unwrap_err()).unwrap();
        assert!(
            failure.contains("`colour`") && !failure.contains("MIGH"),
            "{failure}"
        );
        assert!(wanted("none").is_err());
        profiles.save_to(&path).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), later);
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
    fn a_damaged_file_is_named_in_the_error() {
        let (_folder, path) = kept("curent = 1");
        let failure = Profiles::load_from(&path).unwrap_err();
        assert!(crate::human::failure(&failure).unwrap().contains("kv.toml"));
    }

    #[test]
    fn a_file_that_is_missing_holds_no_profiles() {
        let folder = tempfile::tempdir().unwrap();
        let profiles = Profiles::load_from(&folder.path().join("none")).unwrap();
        assert_eq!(profiles, Profiles::default());
    }
}
