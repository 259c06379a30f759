//! `kv certs`: creates and lists TLS certificates in a local directory, without contacting a
//! cluster.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use meridian_tls::authority::{Authority, LAST_END, write};
use meridian_tls::{Description, Identity, Role, TlsError};
use serde_json::json;

use crate::args::{CertsCommand, MadeArgs};
use crate::exit::{Done, Failure, Outcome};
use crate::out::Out;

const YEAR: Duration = Duration::from_hours(365 * 24);

impl From<TlsError> for Failure {
    fn from(error: TlsError) -> Self {
        Self::other(error.to_string())
    }
}

pub(crate) fn run(command: CertsCommand, out: &mut Out) -> Outcome {
    match command {
        CertsCommand::Init { cluster, made } => init(&cluster, &made, out),
        CertsCommand::Node { name, host, made } => make(&name, Role::Node, None, &host, &made, out),
        CertsCommand::User {
            name,
            admin,
            life,
            made,
        } => {
            let role = if admin { Role::Operator } else { Role::User };
            make(&name, role, life, &[], &made, out)
        }
        CertsCommand::Show { folder } => show(&folder.dir, out),
    }
}

/// Minimum validity period. Certificate expiry times have a resolution of one second.
const VALID_MIN: Duration = Duration::from_secs(1);

fn ends(valid: Duration) -> Result<SystemTime, Failure> {
    let ends = SystemTime::now().checked_add(valid);
    let last = SystemTime::UNIX_EPOCH + LAST_END;
    match ends.filter(|ends| *ends <= last) {
        Some(_) if valid < VALID_MIN => Err(Failure::usage("--valid must be at least 1s")),
        Some(ends) => Ok(ends),
        None => Err(Failure::usage(
            "--valid is too long: a certificate cannot expire after the year 9999",
        )),
    }
}

/// Returns the expiry time of a new certificate, capped at `ca_expiry` so that the certificate does
/// not outlive its CA.
fn ends_within(ca: SystemTime, made: &MadeArgs, out: &mut Out) -> Result<SystemTime, Failure> {
    let left = ca.duration_since(SystemTime::now()).unwrap_or_default();
    let ended = humantime::format_rfc3339_seconds(ca).to_string();
    let ended = ended.split('T').next().unwrap_or_default();
    if left < VALID_MIN {
        return Err(Failure::other(format!(
            "the CA certificate expired on {ended}. To replace the CA, see docs/operations/tls.md"
        )));
    }
    let ends = ends(made.valid.unwrap_or(YEAR))?;
    if ends <= ca {
        return Ok(ends);
    }
    out.hint(&format!(
        "note: the CA certificate expires on {ended}, so the new certificate expires then too. To replace the CA, see \
         docs/operations/tls.md"
    ));
    Ok(ca)
}

fn init(cluster: &str, made: &MadeArgs, out: &mut Out) -> Outcome {
    if cluster.contains('.') || Identity::new(cluster, Role::Node, "any").is_none() {
        return Err(Failure::usage(
            "invalid cluster name: use the name from the cluster file (1 to 63 letters, digits, '-' or '_')",
        ));
    }
    let ends = ends(made.valid.unwrap_or(10 * YEAR))?;
    let folder = &made.folder.dir;
    fs::create_dir_all(folder).map_err(|error| {
        Failure::other(format!(
            "cannot create directory {}: {error}",
            folder.display()
        ))
    })?;
    Authority::create(folder, cluster, ends)?;
    tell(&[folder.join("ca.crt")], out)
}

fn make(
    name: &str,
    role: Role,
    life: Option<u32>,
    hosts: &[String],
    made: &MadeArgs,
    out: &mut Out,
) -> Outcome {
    let folder = &made.folder.dir;
    let authority = Authority::open(folder)?;
    let identity = identity(authority.cluster(), role, name)?;
    let path = folder.join(format!("{name}.crt"));
    let before = before(&path, &identity)?;
    let hosts = if hosts.is_empty() {
        &before.hosts
    } else {
        hosts
    };
    let identity = identity.of_life(life.unwrap_or(before.life));
    let signed = authority.sign(&identity, hosts, ends_within(authority.ends(), made, out)?)?;
    tell(&[write(folder, name, &signed, true)?], out)
}

/// The attributes that a renewed certificate inherits from the certificate that it replaces.
#[derive(Default)]
struct Before {
    hosts: Vec<String>,
    life: u32,
}

/// Reads the attributes to inherit from the certificate at `path`, or returns defaults if there is
/// none.
///
/// Fails if that certificate belongs to another identity, because a renewal must not change the
/// owner.
fn before(path: &Path, identity: &Identity) -> Result<Before, Failure> {
    if !path.exists() {
        return Ok(Before::default());
    }
    let found = Description::read(path).map_err(|error| {
        Failure::other(format!(
            "cannot renew the existing certificate: {error}. Delete the certificate file and retry. For a node certificate, \
             list the node's host names again with --host"
        ))
    })?;
    match &found.identity {
        Some(known) if known.is_of(identity) => Ok(Before {
            life: known.life(),
            hosts: found.hosts,
        }),
        Some(other) => {
            let path = path.display();
            let way = match (identity.role(), other.role()) {
                (Role::User, Role::Operator) => ". To renew this operator certificate, add --admin",
                _ => "",
            };
            Err(Failure::other(format!(
                "cannot overwrite {path}: that certificate belongs to {other}{way}"
            )))
        }
        None => Err(Failure::other(format!(
            "{} is a CA certificate and cannot be overwritten: choose another name",
            path.display()
        ))),
    }
}

/// Validates `name` and returns the identity for it. The name `ca` is reserved for the CA's files.
fn identity(cluster: &str, role: Role, name: &str) -> Result<Identity, Failure> {
    if role == Role::Node && name.contains('.') {
        let first = name.split('.').next().unwrap_or_default();
        let node = if name.parse::<IpAddr>().is_ok() {
            "NODE"
        } else {
            first
        };
        return Err(Failure::usage(format!(
            "invalid node name {name:?}: a node name cannot contain dots. Use the name from the cluster file, and pass the host \
             separately, for example: kv certs node {node} --host {name}"
        )));
    }
    let identity = Identity::new(cluster, role, name).filter(|_| name != "ca");
    identity.ok_or_else(|| {
        Failure::usage("invalid certificate name: use 1 to 63 letters, digits, '-', '_' or '.' (the name \"ca\" is reserved)")
    })
}

fn show(folder: &Path, out: &mut Out) -> Outcome {
    let entries = fs::read_dir(folder).map_err(|error| {
        Failure::other(format!(
            "cannot read directory {}: {error}",
            folder.display()
        ))
    })?;
    let paths = entries.filter_map(|entry| entry.ok().map(|entry| entry.path()));
    let mut paths: Vec<PathBuf> = paths
        .filter(|path| path.extension().is_some_and(|extension| extension == "crt"))
        .collect();
    paths.sort();
    tell(&paths, out)
}

fn tell(paths: &[PathBuf], out: &mut Out) -> Outcome {
    for path in paths {
        for found in Description::read_all(path)? {
            tell_one(path, &found, out)?;
        }
    }
    Ok(Done::AsAsked)
}

fn tell_one(path: &Path, found: &Description, out: &mut Out) -> Result<(), Failure> {
    let has_ended = found.ends <= SystemTime::now();
    let until = humantime::format_rfc3339_seconds(found.ends).to_string();
    let who = found.identity.as_ref();
    let who = who.map_or_else(|| "CA".to_owned(), ToString::to_string);
    let (path, cluster, hosts) = (path.display().to_string(), &found.cluster, &found.hosts);
    if out.json {
        out.object(&json!({
            "file": path, "for": who, "cluster": cluster, "hosts": hosts, "ends": until, "has_ended": has_ended,
        }))?;
        return Ok(());
    }
    let of = if cluster.is_empty() {
        "not set"
    } else {
        cluster
    };
    let until = if has_ended { "EXPIRED" } else { "valid until" }.to_owned() + " " + &until;
    let reached = match hosts.join(", ") {
        hosts if hosts.is_empty() => hosts,
        hosts => format!(", hosts {hosts}"),
    };
    out.line(&format!("{path}: {who}, cluster {of}, {until}{reached}"))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::Parser as _;

    use super::*;
    use crate::args::{Cli, Command};
    use crate::out::Kept;

    /// Runs `kv certs` with the arguments in `line` on the directory `dir`.
    fn certs(folder: &Path, line: &str) -> Outcome {
        let words = ["kv", "certs"].into_iter().chain(line.split(' '));
        let words = words.map(Into::into).chain(["--dir".into(), folder.into()]);
        let parsed = Cli::try_parse_from::<_, OsString>(words);
        let parsed = parsed.map_err(|error| Failure::usage(error.to_string()))?;
        let Command::Certs(command) = parsed.command else {
            panic!("{line}")
        };
        run(command, &mut Out::kept_only(false, Kept::default()))
    }

    /// Returns a temporary directory with a CA whose validity period is `valid`.
    fn folder(valid: &str) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        certs(folder.path(), &format!("init demo --valid {valid}")).unwrap();
        folder
    }

    /// Runs a command that must fail, and returns its error message.
    fn refused(folder: &Path, line: &str) -> String {
        let failure = certs(folder, line).err();
        let failure = failure.unwrap_or_else(|| panic!("{line} is taken"));
        crate::human::failure(&failure).unwrap()
    }

    #[test]
    fn certificates_are_made_renewed_and_never_given_to_somebody_else() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().join("certs");
        let code = |line: &str| certs(&dir, line).err().map(|failure| failure.code());
        assert_eq!(code("user alice"), Some(1), "there is no CA");
        assert_eq!(code("init demo"), None);
        assert_eq!(code("init demo"), Some(1), "there is one");
        assert_eq!(code("user alice"), None);
        assert_eq!(code("user alice"), None);
        assert_eq!(code("user alice --admin"), Some(1));
        assert_eq!(code("user ca"), Some(2));
        assert_eq!(code("show"), None);
        let found = Description::read(&dir.join("alice.crt")).unwrap();
        assert_eq!(found.identity.unwrap().to_string(), "user alice");
        assert_eq!(found.cluster, "demo");
    }

    #[test]
    fn renewing_keeps_the_hosts_unless_others_are_given() {
        let folder = folder("10y");
        let hosts = |line: &str| {
            certs(folder.path(), line).unwrap();
            Description::read(&folder.path().join("n1.crt"))
                .unwrap()
                .hosts
        };
        let both = ["n1.example.com", "10.0.0.1", "::1"];
        assert_eq!(hosts("node n1 --host n1.example.com,10.0.0.1,::1"), both);
        assert_eq!(hosts("node n1"), both);
        assert_eq!(hosts("node n1 --host n1"), ["n1"]);
        std::fs::write(folder.path().join("n1.crt"), "").unwrap();
        assert!(refused(folder.path(), "node n1").contains("host names again with --host"));
    }

    #[test]
    fn a_certificate_lasts_as_long_as_its_ca_at_most() {
        let short = folder("30d");
        let ends = |name: &str| Description::read(&short.path().join(name)).unwrap().ends;
        certs(short.path(), "node n1").unwrap();
        assert_eq!(
            ends("n1.crt"),
            ends("ca.crt"),
            "what is unsaid is what there is"
        );
        certs(short.path(), "node n1 --valid 29d").unwrap();
        assert!(ends("n1.crt") < ends("ca.crt"));
        certs(short.path(), "node n2 --valid 31d").unwrap();
        assert_eq!(ends("n2.crt"), ends("ca.crt"), "no longer than the CA");
        for valid in ["0d", "0s", "1ms", "9000y", "soon"] {
            let line = format!("node n1 --valid {valid}");
            assert!(refused(short.path(), &line).contains("--valid"), "{valid}");
            let empty = tempfile::tempdir().unwrap();
            let line = format!("init demo --valid {valid}");
            assert!(refused(empty.path(), &line).contains("--valid"), "{valid}");
        }
    }

    #[test]
    fn names_that_no_cluster_file_takes_are_refused_with_what_was_meant() {
        let folder = folder("10y");
        let told = |line: &str| refused(folder.path(), line);
        let meant = "kv certs node n1 --host n1.example.com";
        assert!(told("node n1.example.com").contains(meant));
        assert!(told("node 10.0.0.1").contains("kv certs node NODE --host 10.0.0.1"));
        assert!(told("node n1 --host https://n1:7400").contains("use n1"));
        assert!(told("node n1 --host n1:7400").contains("use n1"));
        assert!(told("init demo.example").contains("cluster file"));
        certs(folder.path(), "user alice.smith").unwrap();
    }
}
