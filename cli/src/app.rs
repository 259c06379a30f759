//! The context in which a command runs: settings, output, cached clients and the session token for
//! read-your-writes consistency.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use meridian_client::{
    Client, DEFAULT_KEYSPACE, OpId, ReadLevel, ReadOptions, SessionToken, TokenError,
};

use crate::args::{KeyArgs, RangeArgs};
use crate::exit::Failure;
use crate::output_streams::OutputStreams;
use crate::settings::{CertificatePaths, ConnectionSettings, Login};

/// Minimum length of a `--session` value that is treated as a token. A shorter value names a
/// session file, even if the file does not exist yet.
const TOKEN_CHARS_MIN: usize = 32;

type ConnectionKey = (
    Vec<String>,
    Option<String>,
    Duration,
    [bool; 3],
    CertificatePaths,
    Option<Login>,
);

/// Connected clients, cached so that `kv shell` can reuse them from one command to the next.
#[derive(Default)]
pub(crate) struct ClientCache {
    entries: Vec<(ConnectionKey, Client)>,
}

impl ClientCache {
    /// Returns a client for the endpoints, zone and keyspace in `settings`. Connects on first use.
    pub(crate) async fn client(
        &mut self,
        settings: &ConnectionSettings,
    ) -> Result<Client, Failure> {
        let key = (
            settings.endpoints.clone(),
            settings.zone.clone(),
            settings.timeout,
            [
                settings.forward,
                settings.via_endpoint,
                settings.is_timeout_explicit,
            ],
            settings.tls.clone(),
            settings.login.clone(),
        );
        let keyspace = settings.keyspace.as_deref().unwrap_or(DEFAULT_KEYSPACE);
        if let Some((_, client)) = self
            .entries
            .iter()
            .find(|(cached_key, _)| *cached_key == key)
        {
            return Ok(client.keyspace(keyspace));
        }
        let mut builder = settings.builder();
        if let Some(zone) = &settings.zone {
            // A user who names a zone needs an error if it is unreachable, not a silent failover.
            builder = builder.zone(zone).stay_in_zone();
        }
        if settings.forward {
            builder = builder.forward();
        }
        let connected = builder.connect().await;
        let client = connected.map_err(|error| settings.connect_failure(error))?;
        self.entries.push((key, client.clone()));
        Ok(client.keyspace(keyspace))
    }
}

/// The context of one command: its settings, its clients and its output.
pub(crate) struct App<'a> {
    pub(crate) settings: ConnectionSettings,
    pub(crate) clients: &'a mut ClientCache,
    pub(crate) out: &'a mut OutputStreams,
    /// Whether the command is a line of a script. If so, it must not prompt the user.
    pub(crate) is_scripted: bool,
    pub(crate) is_in_shell: bool,
    pub(crate) waits_for_rate_limit: bool,
    /// The arguments as typed, without the program name. Empty if any argument is not valid UTF-8.
    pub(crate) command_line: Vec<String>,
}

impl<'a> App<'a> {
    pub(crate) fn new(
        settings: ConnectionSettings,
        clients: &'a mut ClientCache,
        out: &'a mut OutputStreams,
    ) -> Self {
        Self {
            settings,
            clients,
            out,
            is_scripted: false,
            is_in_shell: false,
            waits_for_rate_limit: false,
            command_line: Vec::new(),
        }
    }

    pub(crate) async fn client(&mut self) -> Result<Client, Failure> {
        let client = self.clients.client(&self.settings).await?;
        Ok(if self.waits_for_rate_limit {
            client.waiting_for_rate_limit()
        } else {
            client
        })
    }

    /// Connects for a write with `--op-id`, whose earlier attempt may have taken effect even if that fails.
    ///
    /// Rejects it if a load balancer has chosen the zone, because a second zone would apply the write again.
    pub(crate) async fn check_retry(&mut self, op_id: Option<OpId>) -> Result<(), Failure> {
        if op_id.is_none() {
            return Ok(());
        }

        let client = self
            .client()
            .await
            .map_err(|failure| failure.for_retry_of(op_id))?;
        if self.settings.zone.is_none()
            && client.is_via_endpoint()
            && client
                .admin()
                .nodes()
                .iter()
                .any(|node| node.zone != client.zone())
        {
            return Err(Failure::usage(
                "the endpoint may lead to another zone each time, so --op-id needs --zone with the zone of the first attempt; nothing was sent",
            ));
        }
        Ok(())
    }

    /// Returns `name`, or else the keyspace that `-k`, the environment or the profile selects.
    pub(crate) fn keyspace_or_selected(&self, name: Option<String>) -> String {
        name.or_else(|| self.settings.keyspace.clone())
            .unwrap_or_else(|| meridian_client::DEFAULT_KEYSPACE.to_owned())
    }

    /// Returns the options for a read at `level`, including the session token if there is one.
    pub(crate) fn read_options(
        &self,
        level: Option<ReadLevel>,
        session: &CommandSession,
    ) -> Result<ReadOptions, Failure> {
        let level = level.unwrap_or(ReadLevel::OfKeyspace);
        if level == ReadLevel::Session && self.settings.session.is_none() {
            return Err(Failure::usage(
                "--level session requires a session: add --session FILE or --session TOKEN",
            ));
        }
        Ok(ReadOptions {
            level,
            session: session.token.clone(),
            ..ReadOptions::default()
        })
    }
}

/// The session token that a command starts with, and the file in which to save the updated token.
pub(crate) struct CommandSession {
    pub(crate) token: SessionToken,
    file: Option<PathBuf>,
}

impl CommandSession {
    /// Creates the session from the value of `--session`.
    ///
    /// If the value names an existing file, the token is read from that file. Otherwise, a value
    /// that looks like a token is used as the token, and any other value names a file to create.
    pub(crate) fn from_settings(settings: &ConnectionSettings) -> Result<Self, Failure> {
        let Some(session_arg) = &settings.session else {
            // Start a new session anyway, so that a later command can use the token in the output.
            return Ok(Self {
                token: SessionToken::begin(),
                file: None,
            });
        };
        let path = PathBuf::from(session_arg);
        if path.exists() {
            let text = std::fs::read_to_string(&path);
            let text = text.map_err(|error| {
                Failure::other(format!("cannot read session file {session_arg}: {error}"))
            })?;
            let token = parse_token(text.trim()).map_err(|error| {
                Failure::usage(format!(
                    "session file {session_arg} does not contain a valid session token: {error}"
                ))
            })?;
            return Ok(Self {
                token,
                file: Some(path),
            });
        }
        match session_arg.parse() {
            Ok(token) if session_arg.len() >= TOKEN_CHARS_MIN => Ok(Self { token, file: None }),
            _ => Ok(Self {
                token: SessionToken::begin(),
                file: Some(path),
            }),
        }
    }

    /// Saves the token from a response to the session file, if there is one.
    pub(crate) fn save_token(&self, token: &SessionToken) -> Result<(), Failure> {
        let Some(file) = self.file.as_ref().filter(|_| !token.is_empty()) else {
            return Ok(());
        };
        std::fs::write(file, format!("{token}\n")).map_err(|error| {
            let file = file.display();
            Failure::other(format!(
                "cannot update session file {file}: {error}. The command took effect, but later session reads that use this file \
                 may not see its result"
            ))
        })
    }
}

fn parse_token(text: &str) -> Result<SessionToken, TokenError> {
    if text.is_empty() {
        return Ok(SessionToken::begin());
    }
    text.parse()
}

/// Returns the raw bytes of a command-line argument.
pub(crate) fn arg_bytes(text: &std::ffi::OsStr) -> Bytes {
    use std::os::unix::ffi::OsStrExt as _;
    Bytes::copy_from_slice(text.as_bytes())
}

pub(crate) fn optional_bytes(text: Option<&std::ffi::OsString>) -> Bytes {
    text.map(|text| arg_bytes(text)).unwrap_or_default()
}

/// Returns the bytes of a key argument, decoded from base64 if `base64` is set.
pub(crate) fn parse_key(key: &std::ffi::OsStr, base64: bool) -> Result<Bytes, Failure> {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    let bytes = arg_bytes(key);
    if !base64 {
        return Ok(bytes);
    }
    match STANDARD.decode(&bytes) {
        Ok(key) => Ok(key.into()),
        Err(error) => Err(Failure::usage(format!(
            "the key is not valid base64: {error}"
        ))),
    }
}

impl KeyArgs {
    pub(crate) fn bytes(&self) -> Result<Bytes, Failure> {
        parse_key(&self.key, self.key_base64)
    }
}

impl RangeArgs {
    /// Returns a scan query that covers this range.
    pub(crate) fn query(&self, read: ReadOptions) -> meridian_client::ScanQuery {
        meridian_client::ScanQuery {
            prefix: optional_bytes(self.prefix.as_ref()),
            from: optional_bytes(self.from.as_ref()),
            to: optional_bytes(self.to.as_ref()),
            read,
            ..meridian_client::ScanQuery::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(session: &str) -> ConnectionSettings {
        ConnectionSettings {
            endpoints: Vec::new(),
            zone: None,
            keyspace: None,
            timeout: Duration::from_secs(1),
            is_timeout_explicit: true,
            session: Some(session.to_owned()),
            forward: false,
            via_endpoint: false,
            profile: crate::profile::Profile::default(),
            tls: CertificatePaths::default(),
            login: None,
        }
    }

    #[test]
    fn session_file_is_created_and_updated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("session");
        let given = settings(path.to_str().unwrap());
        let session = CommandSession::from_settings(&given).unwrap();
        assert_eq!(session.token, SessionToken::begin());

        let token = SessionToken::from(Bytes::from_static(b"seen"));
        session.save_token(&token).unwrap();
        assert_eq!(CommandSession::from_settings(&given).unwrap().token, token);
    }

    #[test]
    fn session_token_argument_is_used_directly() {
        let token = SessionToken::from(Bytes::from_static(&[7; 40]));
        let session = CommandSession::from_settings(&settings(&token.to_string())).unwrap();
        assert_eq!(session.token, token);
    }

    #[test]
    fn session_file_without_a_valid_token_is_a_usage_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("session");
        std::fs::write(&path, "not a token!").unwrap();
        let failure = CommandSession::from_settings(&settings(path.to_str().unwrap()))
            .err()
            .unwrap();
        assert_eq!(failure.code(), 2);
    }

    #[test]
    fn key_can_be_given_as_base64() {
        assert_eq!(parse_key("/g==".as_ref(), true).unwrap().as_ref(), [0xfe]);
        assert!(parse_key("!".as_ref(), true).is_err());
    }
}
