//! `kv certs`: creates and lists TLS certificates in a local directory, without contacting a
//! cluster.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use meridian_tls::authority::{CertAuthority, EXPIRY_MAX, write};
use meridian_tls::{CertInfo, Identity, Role, TlsError};
use serde_json::json;

use crate::args::{CertIssueArgs, CertsCommand};
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::output_streams::OutputStreams;

const YEAR: Duration = Duration::from_hours(365 * 24);

impl From<TlsError> for Failure {
    fn from(error: TlsError) -> Self {
        Self::other(error.to_string())
    }
}

pub(crate) fn run(command: CertsCommand, out: &mut OutputStreams) -> CommandResult {
    match command {
        CertsCommand::Init { cluster, issue } => init(&cluster, &issue, out),
        CertsCommand::Node { name, host, issue } => {
            issue_certificate(&name, Role::Node, None, &host, &issue, out)
        }
        CertsCommand::User {
            name,
            admin,
            monitor,
            life,
            issue,
        } => {
            let role = match (admin, monitor) {
                (true, _) => Role::Operator,
                (false, true) => Role::Monitor,
                (false, false) => Role::User,
            };
            issue_certificate(&name, role, life, &[], &issue, out)
        }
        CertsCommand::Show { location } => show(&location.dir, out),
    }
}

/// Minimum validity period. Certificate expiry times have a resolution of one second.
const VALIDITY_MIN: Duration = Duration::from_secs(1);

fn expiry_after(valid: Duration) -> Result<SystemTime, Failure> {
    let expiry = SystemTime::now().checked_add(valid);
    let latest = SystemTime::UNIX_EPOCH + EXPIRY_MAX;
    match expiry.filter(|expiry| *expiry <= latest) {
        Some(_) if valid < VALIDITY_MIN => Err(Failure::usage("--valid must be at least 1s")),
        Some(expiry) => Ok(expiry),
        None => Err(Failure::usage(
            "--valid is too long: a certificate cannot expire after the year 9999",
        )),
    }
}

/// Returns the expiry time of a new certificate, capped at `ca_expiry` so that the certificate does
/// not outlive its CA.
fn capped_expiry(
    ca_expiry: SystemTime,
    issue: &CertIssueArgs,
    out: &mut OutputStreams,
) -> Result<SystemTime, Failure> {
    let remaining = ca_expiry
        .duration_since(SystemTime::now())
        .unwrap_or_default();
    let ca_expiry_date = humantime::format_rfc3339_seconds(ca_expiry).to_string();
    let ca_expiry_date = ca_expiry_date.split('T').next().unwrap_or_default();
    if remaining < VALIDITY_MIN {
        return Err(Failure::other(format!(
            "the CA certificate expired on {ca_expiry_date}. To replace the CA, see docs/operations/tls.md"
        )));
    }
    let expiry = expiry_after(issue.valid.unwrap_or(YEAR))?;
    if expiry <= ca_expiry {
        return Ok(expiry);
    }
    out.hint(&format!(
        "note: the CA certificate expires on {ca_expiry_date}, so the new certificate expires then too. To replace the CA, see \
         docs/operations/tls.md"
    ));
    Ok(ca_expiry)
}

fn init(cluster: &str, issue: &CertIssueArgs, out: &mut OutputStreams) -> CommandResult {
    if cluster.contains('.') || Identity::new(cluster, Role::Node, "any").is_none() {
        return Err(Failure::usage(
            "invalid cluster name: use the name from the cluster file (1 to 63 letters, digits, '-' or '_')",
        ));
    }
    let expiry = expiry_after(issue.valid.unwrap_or(10 * YEAR))?;
    let dir = &issue.location.dir;
    fs::create_dir_all(dir).map_err(|error| {
        Failure::other(format!(
            "cannot create directory {}: {error}",
            dir.display()
        ))
    })?;
    CertAuthority::create(dir, cluster, expiry)?;
    print_files(&[dir.join("ca.crt")], out)
}

fn issue_certificate(
    name: &str,
    role: Role,
    revocation_number: Option<u32>,
    hosts: &[String],
    issue: &CertIssueArgs,
    out: &mut OutputStreams,
) -> CommandResult {
    let dir = &issue.location.dir;
    let authority = CertAuthority::open(dir)?;
    let identity = parse_identity(authority.cluster(), role, name)?;
    let path = dir.join(format!("{name}.crt"));
    let inherited = read_inherited(&path, &identity)?;
    let hosts = if hosts.is_empty() {
        &inherited.hosts
    } else {
        hosts
    };
    let identity =
        identity.with_revocation_number(revocation_number.unwrap_or(inherited.revocation_number));
    let signed = authority.sign(
        &identity,
        hosts,
        capped_expiry(authority.expiry(), issue, out)?,
    )?;
    print_files(&[write(dir, name, &signed, true)?], out)
}

/// The attributes that a renewed certificate inherits from the certificate that it replaces.
#[derive(Default)]
struct InheritedCertFields {
    hosts: Vec<String>,
    revocation_number: u32,
}

/// Reads the host names and revocation number that a renewal inherits from the certificate at
/// `path`, or returns defaults if there is no certificate.
///
/// Fails if that certificate belongs to another identity, because a renewal must not change the
/// owner.
fn read_inherited(path: &Path, identity: &Identity) -> Result<InheritedCertFields, Failure> {
    if !path.exists() {
        return Ok(InheritedCertFields::default());
    }
    let existing = CertInfo::read(path).map_err(|error| {
        Failure::other(format!(
            "cannot renew the existing certificate: {error}. Delete the certificate file and retry. For a node certificate, \
             list the node's host names again with --host"
        ))
    })?;
    match &existing.identity {
        Some(owner) if owner.is_same_holder(identity) => Ok(InheritedCertFields {
            revocation_number: owner.revocation_number(),
            hosts: existing.hosts,
        }),
        Some(other) => {
            let path = path.display();
            let advice = match (identity.role(), other.role()) {
                (Role::User, Role::Operator) => ". To renew this operator certificate, add --admin",
                (Role::User, Role::Monitor) => ". To renew this monitor certificate, add --monitor",
                (Role::Monitor, Role::User) => ". To replace it, delete the file first",
                _ => "",
            };
            Err(Failure::other(format!(
                "cannot overwrite {path}: that certificate belongs to {other}{advice}"
            )))
        }
        None => Err(Failure::other(format!(
            "{} is a CA certificate and cannot be overwritten: choose another name",
            path.display()
        ))),
    }
}

/// Validates `name` and returns the identity for it. The name `ca` is reserved for the CA's files.
fn parse_identity(cluster: &str, role: Role, name: &str) -> Result<Identity, Failure> {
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

fn show(dir: &Path, out: &mut OutputStreams) -> CommandResult {
    let entries = fs::read_dir(dir).map_err(|error| {
        Failure::other(format!("cannot read directory {}: {error}", dir.display()))
    })?;
    let paths = entries.filter_map(|entry| entry.ok().map(|entry| entry.path()));
    let mut paths: Vec<PathBuf> = paths
        .filter(|path| path.extension().is_some_and(|extension| extension == "crt"))
        .collect();
    paths.sort();
    print_files(&paths, out)
}

fn print_files(paths: &[PathBuf], out: &mut OutputStreams) -> CommandResult {
    for path in paths {
        for certificate in CertInfo::read_all(path)? {
            print_certificate(path, &certificate, out)?;
        }
    }
    Ok(CommandStatus::Success)
}

fn print_certificate(
    path: &Path,
    certificate: &CertInfo,
    out: &mut OutputStreams,
) -> Result<(), Failure> {
    let is_expired = certificate.expiry <= SystemTime::now();
    let until = humantime::format_rfc3339_seconds(certificate.expiry).to_string();
    let owner = certificate.identity.as_ref();
    let owner = owner.map_or_else(|| "CA".to_owned(), ToString::to_string);
    let (path, cluster, hosts) = (
        path.display().to_string(),
        &certificate.cluster,
        &certificate.hosts,
    );
    if out.json {
        out.object(&json!({
            "file": path, "for": owner, "cluster": cluster, "hosts": hosts, "ends": until, "has_ended": is_expired,
        }))?;
        return Ok(());
    }
    let cluster_name = if cluster.is_empty() {
        "not set"
    } else {
        cluster
    };
    let until = if is_expired { "EXPIRED" } else { "valid until" }.to_owned() + " " + &until;
    let hosts_suffix = match hosts.join(", ") {
        hosts if hosts.is_empty() => hosts,
        hosts => format!(", hosts {hosts}"),
    };
    out.line(&format!(
        "{path}: {owner}, cluster {cluster_name}, {until}{hosts_suffix}"
    ))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::Parser as _;

    use super::*;
    use crate::args::{Cli, Command};
    use crate::output_streams::CapturedOutput;

    /// Runs `kv certs` with the arguments in `line` on the directory `dir`.
    fn run_certs(dir: &Path, line: &str) -> CommandResult {
        let words = ["kv", "certs"].into_iter().chain(line.split(' '));
        let words = words.map(Into::into).chain(["--dir".into(), dir.into()]);
        let parsed = Cli::try_parse_from::<_, OsString>(words);
        let parsed = parsed.map_err(|error| Failure::usage(error.to_string()))?;
        let Command::Certs(command) = parsed.command else {
            panic!("{line}")
        };
        run(
            command,
            &mut OutputStreams::capture_only(false, CapturedOutput::default()),
        )
    }

    /// Returns a temporary directory with a CA whose validity period is `valid`.
    fn dir_with_ca(valid: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        run_certs(dir.path(), &format!("init demo --valid {valid}")).unwrap();
        dir
    }

    /// Runs a command that must fail, and returns its error message.
    fn error_message(dir: &Path, line: &str) -> String {
        let failure = run_certs(dir, line).err();
        let failure = failure.unwrap_or_else(|| panic!("{line} is taken"));
        crate::human_format::failure(&failure).unwrap()
    }

    #[test]
    fn certificates_are_created_and_renewed_but_never_change_owner() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("certs");
        let code = |line: &str| run_certs(&dir, line).err().map(|failure| failure.code());
        assert_eq!(code("user alice"), Some(1), "there is no CA");
        assert_eq!(code("init demo"), None);
        assert_eq!(code("init demo"), Some(1), "there is one");
        assert_eq!(code("user alice"), None);
        assert_eq!(code("user alice"), None);
        assert_eq!(code("user alice --admin"), Some(1));
        assert_eq!(code("user alice --monitor"), Some(1));
        assert_eq!(code("user prometheus --monitor --admin"), Some(2));
        assert_eq!(code("user prometheus --monitor"), None);
        assert!(error_message(&dir, "user prometheus").contains("add --monitor"));
        assert_eq!(code("user ca"), Some(2));
        assert_eq!(code("show"), None);
        let found = CertInfo::read(&dir.join("alice.crt")).unwrap();
        assert_eq!(found.identity.unwrap().to_string(), "user alice");
        assert_eq!(found.cluster, "demo");
    }

    #[test]
    fn renewing_keeps_the_hosts_unless_others_are_given() {
        let dir = dir_with_ca("10y");
        let hosts = |line: &str| {
            run_certs(dir.path(), line).unwrap();
            CertInfo::read(&dir.path().join("n1.crt")).unwrap().hosts
        };
        let both = ["n1.example.com", "10.0.0.1", "::1"];
        assert_eq!(hosts("node n1 --host n1.example.com,10.0.0.1,::1"), both);
        assert_eq!(hosts("node n1"), both);
        assert_eq!(hosts("node n1 --host n1"), ["n1"]);
        std::fs::write(dir.path().join("n1.crt"), "").unwrap();
        assert!(error_message(dir.path(), "node n1").contains("host names again with --host"));
    }

    #[test]
    fn certificate_never_outlives_its_ca() {
        let short = dir_with_ca("30d");
        let expiry = |name: &str| CertInfo::read(&short.path().join(name)).unwrap().expiry;
        run_certs(short.path(), "node n1").unwrap();
        assert_eq!(
            expiry("n1.crt"),
            expiry("ca.crt"),
            "what is unsaid is what there is"
        );
        run_certs(short.path(), "node n1 --valid 29d").unwrap();
        assert!(expiry("n1.crt") < expiry("ca.crt"));
        run_certs(short.path(), "node n2 --valid 31d").unwrap();
        assert_eq!(expiry("n2.crt"), expiry("ca.crt"), "no longer than the CA");
        for valid in ["0d", "0s", "1ms", "9000y", "soon"] {
            let line = format!("node n1 --valid {valid}");
            assert!(
                error_message(short.path(), &line).contains("--valid"),
                "{valid}"
            );
            let empty = tempfile::tempdir().unwrap();
            let line = format!("init demo --valid {valid}");
            assert!(
                error_message(empty.path(), &line).contains("--valid"),
                "{valid}"
            );
        }
    }

    #[test]
    fn invalid_names_are_rejected_with_a_suggestion() {
        let dir = dir_with_ca("10y");
        let message = |line: &str| error_message(dir.path(), line);
        let suggestion = "kv certs node n1 --host n1.example.com";
        assert!(message("node n1.example.com").contains(suggestion));
        assert!(message("node 10.0.0.1").contains("kv certs node NODE --host 10.0.0.1"));
        assert!(message("node n1 --host https://n1:7400").contains("use n1"));
        assert!(message("node n1 --host n1:7400").contains("use n1"));
        assert!(message("init demo.example").contains("cluster file"));
        run_certs(dir.path(), "user alice.smith").unwrap();
    }
}
