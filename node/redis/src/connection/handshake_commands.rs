//! Handles `AUTH`, `HELLO` and `CLIENT`, with which a client sends its credentials, its protocol
//! version and its name.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_node_server::access::log_in_with_password;

use super::session::RedisSession;
use crate::introspection::server_commands;
use crate::protocol::arguments::{is_keyword, parse_integer};
use crate::protocol::errors;
use crate::protocol::reply::{Reply, RespVersion};

/// The user that `AUTH` logs in as if the client sends only a password.
const DEFAULT_USER: &str = "default";

impl RedisSession {
    /// Handles `AUTH [user] password`.
    pub(super) async fn log_in(&mut self, args: &[Bytes]) -> Result<(), Reply> {
        let text = |arg: &Bytes| String::from_utf8(arg.to_vec());
        let credentials = match args {
            [_, password] => (Ok(DEFAULT_USER.to_owned()), text(password)),
            [_, name, password] => (text(name), text(password)),
            _ => return Err(errors::syntax()),
        };
        let (Ok(name), Ok(password)) = credentials else {
            return Err(Reply::error(
                "WRONGPASS the user name or password is not valid UTF-8",
            ));
        };
        let (users, passwords) = (&self.frontend.users, &self.frontend.passwords);
        let principal = log_in_with_password(&self.remote, name, password, users, passwords).await;
        let principal = principal.map_err(|failure| {
            users.denials.count(failure.reason());
            errors::from_service(&failure.into_wire())
        })?;
        self.principal = principal;
        Ok(())
    }

    /// Handles `HELLO [version [AUTH user password] [SETNAME name]]`.
    pub(crate) async fn hello(&mut self, args: &[Bytes]) -> Result<Reply, Reply> {
        let mut rest = args.get(1..).unwrap_or_default();
        let mut protocol = self.protocol;
        if let [version, options @ ..] = rest {
            protocol = match parse_integer(version) {
                Ok(2) => RespVersion::Resp2,
                Ok(3) => RespVersion::Resp3,
                Ok(_) => return Err(Reply::error("NOPROTO unsupported protocol version")),
                Err(_) => {
                    let message = "ERR Protocol version is not an integer or out of range";
                    return Err(Reply::error(message));
                }
            };
            rest = options;
        }
        let mut name = None;
        while let [option, options @ ..] = rest {
            rest = match options {
                [user, password, options @ ..] if is_keyword(option, "AUTH") => {
                    let args = [option.clone(), user.clone(), password.clone()];
                    self.log_in(&args).await?;
                    options
                }
                [new_name, options @ ..] if is_keyword(option, "SETNAME") => {
                    name = Some(new_name);
                    options
                }
                _ => {
                    let option = option.escape_ascii();
                    let message = format!("ERR Syntax error in HELLO option '{option}'");
                    return Err(Reply::error(message));
                }
            };
        }
        if !self.is_authenticated() {
            let message = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time";
            return Err(Reply::error(message));
        }
        name.map_or(Ok(()), |name| self.set_name(name))?;
        self.protocol = protocol;
        Ok(server_commands::hello(self.protocol_version(), self.id))
    }

    const fn protocol_version(&self) -> i64 {
        match self.protocol {
            RespVersion::Resp2 => 2,
            RespVersion::Resp3 => 3,
        }
    }

    /// Handles `CLIENT ID | GETNAME | SETNAME name | SETINFO attribute value | INFO | LIST`.
    pub(crate) fn client(&mut self, args: &[Bytes]) -> Result<Reply, Reply> {
        match args {
            [_, subcommand] if is_keyword(subcommand, "ID") => {
                Ok(Reply::Number(self.id.saturating_as::<i64>()))
            }
            [_, subcommand] if is_keyword(subcommand, "GETNAME") && self.name.is_empty() => {
                Ok(Reply::Null)
            }
            [_, subcommand] if is_keyword(subcommand, "GETNAME") => {
                Ok(Reply::Bulk(self.name.clone()))
            }
            [_, subcommand, name] if is_keyword(subcommand, "SETNAME") => {
                let renamed = self.set_name(name).map(|()| Reply::OK);
                Ok(renamed.unwrap_or_else(|error| error))
            }
            [_, subcommand, options @ ..] if is_keyword(subcommand, "LIST") => {
                self.client_list(options)
            }
            // The value is discarded.
            [_, subcommand, attribute, _] if is_keyword(subcommand, "SETINFO") => {
                if is_keyword(attribute, "LIB-NAME") || is_keyword(attribute, "LIB-VER") {
                    return Ok(Reply::OK);
                }
                let attribute = attribute.escape_ascii();
                Ok(Reply::error(format!(
                    "ERR Unrecognized option '{attribute}'"
                )))
            }
            [_, subcommand] if is_keyword(subcommand, "INFO") => Ok(Reply::Text(format!(
                "id={} addr={} name={} db={} user={} resp={}\n",
                self.id,
                self.remote.address,
                self.name.escape_ascii(),
                self.database,
                self.principal.caller().name().unwrap_or(DEFAULT_USER),
                self.protocol_version(),
            ))),
            [_, subcommand, ..] => {
                let known = ["getname", "id", "info", "setinfo", "setname"];
                Err(server_commands::subcommand_error(
                    "client", subcommand, &known,
                ))
            }
            _ => Err(errors::arity("client")),
        }
    }
}
