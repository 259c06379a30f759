//! Resolves the connection settings of a command. In order of precedence, the sources are flags,
//! environment variables, the profile and the defaults.

use std::env::VarError;
use std::path::PathBuf;
use std::time::Duration;

use meridian_client::{Client, ClientBuilder, Error, ErrorKind};

use crate::args::GlobalArgs;
use crate::exit::Failure;
use crate::parse;
use crate::password;
use crate::profile::{self, Profile, Profiles};

const DEFAULT_ENDPOINT: &str = "127.0.0.1:7400";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// The environment variables that contain settings. An unreadable one is an error, because ignoring
/// it could direct the command to another cluster or keyspace.
const ENV_VARIABLES: [&str; 8] = [
    "KV_ENDPOINTS",
    "KV_ZONE",
    "KV_KEYSPACE",
    "KV_TIMEOUT",
    "KV_CERT",
    "KV_CA",
    "KV_USER",
    "KV_PASSWORD_FILE",
];

/// The environment variable with the path of a running demo's state file. `kv shell` uses it to
/// find the demo cluster.
pub(crate) const DEMO_STATE_VARIABLE: &str = "KV_DEMO";

/// The resolved settings of a command: which cluster to contact, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionSettings {
    pub(crate) endpoints: Vec<String>,
    /// The zone to send requests to. `None` selects the zone of the first endpoint that responds.
    pub(crate) zone: Option<String>,
    /// The keyspace to operate on. `None` means `default`, or all keyspaces for commands that
    /// support that.
    pub(crate) keyspace: Option<String>,
    pub(crate) timeout: Duration,
    /// Whether the user has set the timeout, which then includes the wait for a rate limit.
    pub(crate) is_timeout_explicit: bool,
    pub(crate) session: Option<String>,
    /// Whether requests that need a keyspace's home zone are forwarded there from another zone.
    pub(crate) forward: bool,
    pub(crate) via_endpoint: bool,
    /// The profile that the settings are based on.
    pub(crate) profile: Profile,
    pub(crate) tls: CertificatePaths,
    pub(crate) login: Option<Login>,
}

/// A user name and password.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Login {
    user: String,
    password: String,
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.user.fmt(f)
    }
}

/// Paths of the CA and client certificates. The connection uses TLS if either is set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CertificatePaths {
    pub(crate) ca: Option<PathBuf>,
    pub(crate) cert: Option<PathBuf>,
}

impl ConnectionSettings {
    /// Resolves the settings from the flags, the environment and the profile file of this process.
    pub(crate) fn from_process(global: &GlobalArgs) -> Result<Self, Failure> {
        for name in ENV_VARIABLES {
            if let Err(VarError::NotUnicode(_)) = std::env::var(name) {
                return Err(Failure::usage(format!(
                    "environment variable {name} is not valid UTF-8"
                )));
            }
        }
        let environment = |name: &str| std::env::var(name).ok();
        // If the environment points to a demo, ignore the current profile, which describes another
        // cluster.
        let is_demo = environment(DEMO_STATE_VARIABLE).is_some();
        let profile = match &global.profile {
            None if is_demo => Profile::default(),
            profile_name => Profiles::load()?.resolve(profile_name.as_ref())?,
        };
        Self::resolve(global, environment, profile)
    }

    /// Resolves the settings from the flags alone. A demo is a separate cluster, so neither the
    /// environment nor a profile applies to it.
    pub(crate) fn for_demo(global: &GlobalArgs) -> Result<Self, Failure> {
        if global.user.is_some() {
            return Err(Failure::usage(
                "the demo cluster does not use authentication: omit --user",
            ));
        }
        if global.cert.is_some() || global.ca.is_some() {
            return Err(Failure::usage(
                "the demo cluster does not use TLS: omit --cert and --ca",
            ));
        }
        Self::resolve(global, |_| None, Profile::default())
    }

    /// Resolves the connection settings from the flags, then the environment, then the profile, and
    /// finally the defaults. By convention, an empty environment variable counts as unset.
    fn resolve(
        global: &GlobalArgs,
        environment: impl Fn(&str) -> Option<String>,
        profile: Profile,
    ) -> Result<Self, Failure> {
        let base = profile.clone();
        let environment = |name| environment(name).filter(|value| !value.is_empty());
        let endpoints = [
            global.endpoints.clone(),
            environment("KV_ENDPOINTS").map_or_else(Vec::new, |list| split_list(&list)),
            profile.endpoints,
            vec![DEFAULT_ENDPOINT.to_owned()],
        ];
        let timeout = environment("KV_TIMEOUT").or(profile.timeout).map(|text| {
            parse::timeout(&text).map_err(|error| {
                Failure::usage(format!(
                    "invalid timeout {text:?} in KV_TIMEOUT or the profile: {error}"
                ))
            })
        });
        let timeout = global.timeout.or(timeout.transpose()?);
        let file = |flag: &Option<PathBuf>, name, profile| {
            let environment = || environment(name).map(PathBuf::from);
            flag.clone().or_else(environment).or(profile)
        };
        let first = endpoints.into_iter().find(|list| !list.is_empty());
        Ok(Self {
            profile: base,
            endpoints: first.unwrap_or_default(),
            zone: global
                .zone
                .clone()
                .or_else(|| environment("KV_ZONE"))
                .or(profile.zone),
            keyspace: global
                .keyspace
                .clone()
                .or_else(|| environment("KV_KEYSPACE"))
                .or(profile.keyspace),
            timeout: timeout.unwrap_or(DEFAULT_TIMEOUT),
            is_timeout_explicit: timeout.is_some(),
            session: global.session.clone(),
            forward: global.forward,
            via_endpoint: global.via_endpoint,
            login: read_login(
                global.user.clone().or_else(|| environment("KV_USER")),
                file(&global.password_file, "KV_PASSWORD_FILE", None),
            )?,
            tls: CertificatePaths {
                ca: file(&global.ca, "KV_CA", profile.ca),
                cert: file(&global.cert, "KV_CERT", profile.cert),
            },
        })
    }

    /// Converts a connection error into a failure that lists the endpoints that were tried.
    ///
    /// If no endpoint was configured, which is typical of a new cron job, the failure explains how
    /// to configure one.
    pub(crate) fn connect_failure(&self, error: Error) -> Failure {
        if error.kind() != ErrorKind::Unavailable {
            return error.into();
        }
        let advice = match self.endpoints.as_slice() {
            [only] if only == DEFAULT_ENDPOINT => {
                let profile_hint = profile::location_hint();
                format!(
                    "kv tried only the default endpoint, {DEFAULT_ENDPOINT}. Cron jobs and systemd units do not inherit your \
                     shell's variables. Set KV_ENDPOINTS=HOST:PORT, pass --endpoints HOST:PORT, or use a profile ({profile_hint})"
                )
            }
            [_] => return error.into(),
            several => format!("endpoints tried: {}", several.join(", ")),
        };
        Failure::WithAdvice { error, advice }
    }

    /// Returns a client builder with the endpoints, timeout, certificates and login of these
    /// settings.
    pub(crate) fn builder(&self) -> ClientBuilder {
        let mut builder = Client::builder().endpoints(self.endpoints.clone());
        if self.is_timeout_explicit {
            builder = builder.timeout(self.timeout);
        }
        if self.via_endpoint {
            builder = builder.via_endpoint();
        }
        if let Some(ca) = &self.tls.ca {
            builder = builder.ca(ca);
        }
        if let Some(cert) = &self.tls.cert {
            builder = builder.cert(cert);
        }
        if let Some(Login { user, password }) = &self.login {
            builder = builder.user(user, password);
        }
        builder
    }

    /// Returns these settings with the flags in `global` applied on top, for one command in
    /// `kv shell`.
    pub(crate) fn overridden_by(&self, global: &GlobalArgs) -> Result<Self, Failure> {
        let endpoints = if global.endpoints.is_empty() {
            self.endpoints.clone()
        } else {
            global.endpoints.clone()
        };
        let login = read_login(global.user.clone(), global.password_file.clone())?;
        Ok(Self {
            login: login.or_else(|| self.login.clone()),
            profile: self.profile.clone(),
            endpoints,
            zone: global.zone.clone().or_else(|| self.zone.clone()),
            keyspace: global.keyspace.clone().or_else(|| self.keyspace.clone()),
            timeout: global.timeout.unwrap_or(self.timeout),
            is_timeout_explicit: global.timeout.is_some() || self.is_timeout_explicit,
            session: global.session.clone().or_else(|| self.session.clone()),
            forward: global.forward || self.forward,
            via_endpoint: global.via_endpoint || self.via_endpoint,
            tls: CertificatePaths {
                ca: global.ca.clone().or_else(|| self.tls.ca.clone()),
                cert: global.cert.clone().or_else(|| self.tls.cert.clone()),
            },
        })
    }
}

/// Returns the credentials for `user`, reading the password from `file` or from a prompt. Returns
/// `None` if no user is set.
fn read_login(user: Option<String>, file: Option<PathBuf>) -> Result<Option<Login>, Failure> {
    match (user, file) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(Failure::usage(
            "a password file was specified without a user name: add --user NAME or set KV_USER",
        )),
        (Some(user), file) => {
            let password = password::read_for_login(&user, file.as_deref())?;
            Ok(Some(Login { user, password }))
        }
    }
}

fn split_list(list: &str) -> Vec<String> {
    let parts = list.split(',').map(str::trim);
    parts
        .filter(|part| !part.is_empty())
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use meridian_client::proto::kv::v1 as wire;

    use super::*;

    fn profile() -> Profile {
        Profile {
            endpoints: vec!["profile:1".to_owned()],
            zone: Some("profile".to_owned()),
            keyspace: Some("profile".to_owned()),
            timeout: Some("1s".to_owned()),
            cert: Some("profile.crt".into()),
            ca: Some("profile-ca.crt".into()),
        }
    }

    fn environment(name: &str) -> Option<String> {
        let value = match name {
            "KV_ENDPOINTS" => "env:1, env:2,",
            "KV_ZONE" => "env",
            "KV_TIMEOUT" => "2s",
            "KV_CERT" => "env.crt",
            _ => return None,
        };
        Some(value.to_owned())
    }

    #[test]
    fn flags_override_the_environment_which_overrides_the_profile() {
        let flags = GlobalArgs {
            zone: Some("flag".to_owned()),
            ..GlobalArgs::default()
        };
        let settings = ConnectionSettings::resolve(&flags, environment, profile()).unwrap();
        assert_eq!(settings.zone.as_deref(), Some("flag"));
        assert_eq!(settings.endpoints, ["env:1", "env:2"]);
        assert_eq!(settings.timeout, Duration::from_secs(2));
        assert_eq!(settings.keyspace.as_deref(), Some("profile"));
        assert_eq!(settings.tls.cert, Some("env.crt".into()));
        assert_eq!(settings.tls.ca, Some("profile-ca.crt".into()));
    }

    #[test]
    fn empty_variable_counts_as_unset() {
        let flags = GlobalArgs::default();
        let settings =
            ConnectionSettings::resolve(&flags, |_| Some(String::new()), profile()).unwrap();
        assert_eq!(settings.keyspace.as_deref(), Some("profile"));
        assert_eq!(settings.endpoints, ["profile:1"]);
    }

    #[test]
    fn connection_error_explains_how_to_configure_endpoints() {
        let message_for = |flags: &GlobalArgs| {
            let settings =
                ConnectionSettings::resolve(flags, |_| None, Profile::default()).unwrap();
            let unavailable = wire::Error {
                code: 14,
                ..wire::Error::default()
            };
            crate::human_format::failure(&settings.connect_failure(unavailable.into())).unwrap()
        };
        let advice = message_for(&GlobalArgs::default());
        for option in ["KV_ENDPOINTS=", "--endpoints", "profile ("] {
            assert!(advice.contains(option), "{advice}");
        }
        let named = GlobalArgs {
            endpoints: vec!["a:1".to_owned()],
            ..GlobalArgs::default()
        };
        assert!(!message_for(&named).contains("KV_ENDPOINTS"));
        let several = GlobalArgs {
            endpoints: vec!["a:1".to_owned(), "b:2".to_owned()],
            ..GlobalArgs::default()
        };
        assert!(message_for(&several).ends_with("tried: a:1, b:2"));
    }

    #[test]
    fn defaults_apply_when_nothing_is_configured() {
        let settings =
            ConnectionSettings::resolve(&GlobalArgs::default(), |_| None, Profile::default())
                .unwrap();
        assert_eq!(settings.endpoints, [DEFAULT_ENDPOINT]);
        assert_eq!(settings.zone, None);
        assert_eq!(settings.timeout, Duration::from_secs(5));
    }

    #[test]
    fn demo_applies_flags_and_rejects_certificates() {
        let mut flags = GlobalArgs {
            keyspace: Some("flag".to_owned()),
            ..GlobalArgs::default()
        };
        let settings = ConnectionSettings::for_demo(&flags).unwrap();
        assert_eq!(settings.keyspace.as_deref(), Some("flag"));
        flags.cert = Some("alice.crt".into());
        assert_eq!(ConnectionSettings::for_demo(&flags).unwrap_err().code(), 2);
    }

    #[test]
    fn malformed_timeout_in_the_environment_is_a_usage_error() {
        let environment = |name: &str| (name == "KV_TIMEOUT").then(|| "soon".to_owned());
        let failure =
            ConnectionSettings::resolve(&GlobalArgs::default(), environment, Profile::default())
                .unwrap_err();
        assert_eq!(failure.code(), 2);
    }

    #[test]
    fn shell_command_overrides_only_the_flags_that_it_sets() {
        let base =
            ConnectionSettings::resolve(&GlobalArgs::default(), environment, profile()).unwrap();
        let flags = GlobalArgs {
            keyspace: Some("other".to_owned()),
            ..GlobalArgs::default()
        };
        let settings = base.overridden_by(&flags).unwrap();
        assert_eq!(settings.keyspace.as_deref(), Some("other"));
        assert_eq!(settings.endpoints, base.endpoints);
    }
}
