//! The address of a Redis, and a blocking connection to it.

use std::path::Path;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use redis::{
    Client, ClientTlsConfig, Cmd, ConnectionAddr, IntoConnectionInfo as _, TlsCertificates, Value,
};
use tokio::sync::oneshot;

use crate::args::RedisSourceArgs;
use crate::exit::Failure;
use crate::password;

/// The deadline for connecting, and for each reply. Redis pauses for seconds when it forks or deletes a large key.
const TIMEOUT: Duration = Duration::from_secs(30);

const UNESCAPED_PASSWORD: &str = "a password in a URL must be percent-encoded, with %23 for #, %25 for %, %2F for / and %3F for ?; \
    or pass it unchanged with --redis-password-file FILE";

/// Parts of error messages in lower case, each with its cause. The Redis library reports these errors only as text.
const CAUSES: [(&str, &str); 7] = [
    (
        "noauth",
        "pass the password with --redis-password-file FILE",
    ),
    ("authentication failed", UNESCAPED_PASSWORD),
    (
        "unknownissuer",
        "the certificate of Redis is self-signed or from a private CA: pass it, or that of the CA, with --redis-ca FILE",
    ),
    (
        "causedasendentity",
        "the certificate of Redis is self-signed and marked as a CA, so it cannot identify a server. Create it with `openssl req -x509 \
         -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:HOST ...` and pass it with --redis-ca FILE, or import an RDB file",
    ),
    (
        "not valid for name",
        "the host in the URL must be among the certificate's subject alternative names",
    ),
    (
        "unsupportedcertversion",
        "the certificate of Redis must be of X.509 version 3, with the host as a subject alternative name",
    ),
    (
        "certificaterequired",
        "pass a client certificate with --redis-cert FILE --redis-key FILE",
    ),
];

/// Parts of the errors that a plain connection to a TLS port causes.
const CLOSED_BY_TLS: [&str; 4] = ["reset by peer", "end of file", "broken pipe", "parse"];

/// The address and credentials of one database of a Redis. Its `Display` form has no password.
#[derive(Clone)]
pub(super) struct RedisAddress {
    client: Client,
    /// Whether the URL names the database.
    pub(super) has_database: bool,
}

impl RedisAddress {
    pub(super) fn new(url: &str, args: &RedisSourceArgs) -> Result<Self, Failure> {
        // The URL is not repeated, because it may contain a password.
        let invalid = |problem: &dyn fmt::Display| {
            Failure::usage(format!(
                "invalid Redis URL ({problem}); expected redis://[USER@]HOST[:PORT]/DB"
            ))
        };
        if has_unescaped_password(url) {
            return Err(invalid(&UNESCAPED_PASSWORD));
        }

        let parsed = redis::parse_redis_url(url)
            .ok_or_else(|| invalid(&"the host or the port is malformed"))?;
        let has_db_parameter = parsed.query_pairs().any(|(name, _)| name == "db");
        let is_unix = parsed.scheme() == "redis+unix";
        if has_db_parameter && !is_unix {
            return Err(invalid(&"the database belongs in the path"));
        }
        let has_database = if is_unix {
            has_db_parameter
        } else {
            !parsed.path().trim_matches('/').is_empty()
        };
        let info = parsed
            .into_connection_info()
            .map_err(|error| invalid(&error))?;
        let mut settings = info
            .redis_settings()
            .clone()
            .set_protocol(redis::ProtocolVersion::RESP2)
            .set_skip_set_lib_name();
        if let Some(file) = &args.redis_password_file {
            settings = settings.set_password(password::from_file(file)?);
        } else if let (None, Ok(password)) = (settings.password(), std::env::var("REDISCLI_AUTH")) {
            settings = settings.set_password(password);
        }
        let info = info.set_redis_settings(settings);
        let client = if matches!(info.addr(), ConnectionAddr::TcpTls { .. }) {
            // The call fails only if a provider is installed already.
            drop(rustls::crypto::ring::default_provider().install_default());
            Client::build_with_tls(info, read_certificates(args)?)
        } else if args.redis_ca.is_some() || args.redis_cert.is_some() {
            return Err(Failure::usage(
                "--redis-ca and --redis-cert need a URL that starts with rediss://",
            ));
        } else {
            Client::open(info)
        };
        let client = client.map_err(|error| {
            Failure::usage(format!("cannot set up the connection to Redis: {error}"))
        })?;
        Ok(Self {
            client,
            has_database,
        })
    }

    pub(super) fn database(&self) -> i64 {
        self.client.get_connection_info().redis_settings().db()
    }

    pub(super) fn connect(&self) -> io::Result<RedisConnection> {
        let connection = self
            .client
            .get_connection_with_timeout(TIMEOUT)
            .and_then(|connection| {
                connection.set_read_timeout(Some(TIMEOUT))?;
                connection.set_write_timeout(Some(TIMEOUT))?;
                Ok(connection)
            });
        Ok(RedisConnection(connection.map_err(io::Error::other)?))
    }

    /// Describes an error that occurred while this Redis was read.
    pub(super) fn explain(&self, error: &io::Error) -> String {
        let text = error.to_string();
        let mentions = |part: &str| text.to_lowercase().contains(part);
        let is_plain = matches!(
            self.client.get_connection_info().addr(),
            ConnectionAddr::Tcp(..)
        );

        let advice = match CAUSES.iter().find(|(part, _)| mentions(part)) {
            Some((_, cause)) => format!("; {cause}"),
            None if is_plain && CLOSED_BY_TLS.into_iter().any(mentions) => {
                "; if this port requires TLS, use rediss:// instead of redis://".to_owned()
            }
            None => String::new(),
        };
        format!("cannot read from Redis at {self}: {text}{advice}")
    }

    /// Runs `work` with a new connection on a thread of its own, which does not delay the exit of the process.
    pub(super) fn spawn<T, F>(
        &self,
        work: F,
    ) -> impl Future<Output = Result<T, Failure>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(RedisConnection) -> io::Result<T> + Send + 'static,
    {
        let (address, (sender, receiver)) = (self.clone(), oneshot::channel());
        std::thread::spawn(move || {
            let result = address.connect().and_then(work);
            drop(sender.send(result.map_err(|error| address.explain(&error))));
        });
        async move {
            receiver
                .await
                .map_err(|error| Failure::other(error.to_string()))?
                .map_err(Failure::other)
        }
    }
}

impl fmt::Display for RedisAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}/{}",
            self.client.get_connection_info().addr(),
            self.database()
        )
    }
}

/// Returns whether a character before the `@` ends the host. Part of the password would be taken for the address.
fn has_unescaped_password(url: &str) -> bool {
    let rest = url
        .strip_prefix("redis://")
        .or_else(|| url.strip_prefix("rediss://"));
    let credentials = rest.and_then(|rest| rest.rsplit_once('@'));
    credentials.is_some_and(|(credentials, _)| credentials.contains(['/', '?', '#']))
}

fn read_certificates(args: &RedisSourceArgs) -> Result<TlsCertificates, Failure> {
    let read = |path: &Path| {
        std::fs::read(path)
            .map_err(|error| Failure::other(format!("cannot read {}: {error}", path.display())))
    };
    let client_tls = match (&args.redis_cert, &args.redis_key) {
        (Some(cert), Some(key)) => Some(ClientTlsConfig {
            client_cert: read(cert)?,
            client_key: read(key)?,
        }),
        _ => None,
    };
    Ok(TlsCertificates {
        client_tls,
        root_cert: args.redis_ca.as_deref().map(read).transpose()?,
    })
}

pub(super) struct RedisConnection(redis::Connection);

impl RedisConnection {
    /// Sends `commands` as one pipeline, and returns their replies, which may be error replies.
    pub(super) fn pipeline(&mut self, commands: &[Cmd]) -> io::Result<Vec<Reply>> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }

        let packed: Vec<u8> = commands.iter().flat_map(Cmd::get_packed_command).collect();
        self.0
            .send_packed_command(&packed)
            .map_err(io::Error::other)?;
        commands
            .iter()
            .map(|_| self.0.recv_response().map(Reply).map_err(io::Error::other))
            .collect()
    }

    pub(super) fn query(&mut self, command: Cmd) -> io::Result<Reply> {
        Ok(self.pipeline(&[command])?.pop().unwrap_or_default())
    }
}

/// Returns the command `name` with `key` as its first argument.
pub(super) fn key_command(name: &str, key: &[u8]) -> Cmd {
    let mut command = redis::cmd(name);
    command.arg(key);
    command
}

/// A reply of Redis. Each conversion fails for an error reply.
#[derive(Default)]
pub(super) struct Reply(Value);

impl Reply {
    pub(super) fn is_nil(&self) -> bool {
        self.0 == Value::Nil
    }

    /// Returns whether this is an error reply with the given code, such as `WRONGTYPE`.
    pub(super) fn is_error(&self, code: &str) -> bool {
        matches!(&self.0, Value::ServerError(error) if error.code() == code)
    }

    pub(super) fn parse<T: redis::FromRedisValue>(self) -> io::Result<T> {
        if let Value::ServerError(error) = &self.0 {
            return Err(io::Error::other(format!(
                "{} {}",
                error.code(),
                error.details().unwrap_or_default()
            )));
        }
        redis::from_redis_value(self.0).map_err(io::Error::other)
    }

    pub(super) fn strings(self) -> io::Result<Vec<Bytes>> {
        Ok(self
            .parse::<Vec<Vec<u8>>>()?
            .into_iter()
            .map(Bytes::from)
            .collect())
    }

    /// Parses the reply to a scan: the next cursor, and the strings of this page.
    pub(super) fn page(self) -> io::Result<(u64, Vec<Bytes>)> {
        let (cursor, strings): (u64, Value) = self.parse()?;
        Ok((cursor, Self(strings).strings()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<(String, bool), String> {
        let address = RedisAddress::new(url, &RedisSourceArgs::default());
        let address = address.map_err(|failure| crate::human_format::failure_reason(&failure))?;
        Ok((address.to_string(), address.has_database))
    }

    #[test]
    fn address_is_shown_without_its_password() {
        assert_eq!(
            parse("redis://ann:secret@db1/3"),
            Ok(("db1:6379/3".to_owned(), true))
        );
        assert_eq!(
            parse("redis://db1:7000/"),
            Ok(("db1:7000/0".to_owned(), false))
        );
        assert_eq!(
            parse("redis+unix:///run/r.sock?db=0"),
            Ok(("/run/r.sock/0".to_owned(), true))
        );
    }

    #[test]
    fn unescaped_password_is_named_and_not_taken_for_the_address() {
        for url in [
            "redis://:a#secret@db1/0",
            "redis://ann:12#secret@db1/0",
            "rediss://ann:1/secret@db1",
        ] {
            let message = parse(url).unwrap_err();
            assert!(
                message.contains("percent-encoded") && !message.contains("secret"),
                "{message}"
            );
        }
    }

    #[test]
    fn invalid_url_is_rejected_without_its_password() {
        for url in [
            "redis://:secret@db1/x",
            "redis://:secret@db1:port/0",
            "redis://:secret@db1?db=2",
        ] {
            let message = parse(url).unwrap_err();
            assert!(
                message.contains("invalid Redis URL") && !message.contains("secret"),
                "{message}"
            );
        }
    }
}
