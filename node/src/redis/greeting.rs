//! Handles `AUTH`, `HELLO` and `CLIENT`, with which a client sends its credentials, its protocol
//! version and its name.

use bytes::Bytes;

use super::arguments::{is, number};
use super::reply::{Protocol, Reply};
use super::session::Session;
use super::{about, refusals};
use crate::access::by_password;

/// The user that `AUTH` logs in as if the client sends only a password.
const DEFAULT_USER: &str = "default";

impl Session {
    /// Handles `AUTH [user] password`.
    pub(super) async fn log_in(&mut self, words: &[Bytes]) -> Result<(), Reply> {
        let text = |word: &Bytes| String::from_utf8(word.to_vec());
        let said = match words {
            [_, password] => (Ok(DEFAULT_USER.to_owned()), text(password)),
            [_, name, password] => (text(name), text(password)),
            _ => return Err(refusals::syntax()),
        };
        let (Ok(name), Ok(password)) = said else {
            return Err(Reply::error(
                "WRONGPASS the user name or password is not valid UTF-8",
            ));
        };
        let (people, passwords) = (&self.door.people, &self.door.passwords);
        let bearer = by_password(&self.remote, name, password, people, passwords).await;
        let bearer = bearer.map_err(|failure| {
            people.denials.count(failure.reason());
            refusals::of(&failure.into_wire())
        })?;
        self.bearer = bearer;
        Ok(())
    }

    /// Handles `HELLO [version [AUTH user password] [SETNAME name]]`.
    pub(super) async fn hello(&mut self, words: &[Bytes]) -> Result<Reply, Reply> {
        let mut rest = words.get(1..).unwrap_or_default();
        let mut protocol = self.protocol;
        if let [version, options @ ..] = rest {
            protocol = match number(version) {
                Ok(2) => Protocol::Resp2,
                Ok(3) => Protocol::Resp3,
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
                [user, password, options @ ..] if is(option, "AUTH") => {
                    let words = [option.clone(), user.clone(), password.clone()];
                    self.log_in(&words).await?;
                    options
                }
                [given, options @ ..] if is(option, "SETNAME") => {
                    name = Some(given);
                    options
                }
                _ => {
                    let option = option.escape_ascii();
                    let message = format!("ERR Syntax error in HELLO option '{option}'");
                    return Err(Reply::error(message));
                }
            };
        }
        if !self.is_known() {
            let message = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time";
            return Err(Reply::error(message));
        }
        name.map_or(Ok(()), |name| self.rename(name))?;
        self.protocol = protocol;
        Ok(about::hello(self.version(), self.id))
    }

    const fn version(&self) -> i64 {
        match self.protocol {
            Protocol::Resp2 => 2,
            Protocol::Resp3 => 3,
        }
    }

    /// Handles `CLIENT ID | GETNAME | SETNAME name | SETINFO attribute value | INFO`.
    pub(super) fn client(&mut self, words: &[Bytes]) -> Result<Reply, Reply> {
        match words {
            [_, part] if is(part, "ID") => {
                Ok(Reply::Number(i64::try_from(self.id).unwrap_or(i64::MAX)))
            }
            [_, part] if is(part, "GETNAME") && self.name.is_empty() => Ok(Reply::Nothing),
            [_, part] if is(part, "GETNAME") => Ok(Reply::Bulk(self.name.clone())),
            [_, part, name] if is(part, "SETNAME") => {
                let renamed = self.rename(name).map(|()| Reply::OK);
                Ok(renamed.unwrap_or_else(|refused| refused))
            }
            // The value is discarded. It is only useful in a list of the server's clients, which
            // Meridian does not provide.
            [_, part, what, _] if is(part, "SETINFO") => {
                if is(what, "LIB-NAME") || is(what, "LIB-VER") {
                    return Ok(Reply::OK);
                }
                let what = what.escape_ascii();
                Ok(Reply::error(format!("ERR Unrecognized option '{what}'")))
            }
            [_, part] if is(part, "INFO") => Ok(Reply::Text(format!(
                "id={} addr={} name={} db={} user={} resp={}\n",
                self.id,
                self.remote.address,
                self.name.escape_ascii(),
                self.database,
                self.bearer.caller().name().unwrap_or(DEFAULT_USER),
                self.version(),
            ))),
            [_, part, ..] => {
                let known = ["getname", "id", "info", "setinfo", "setname"];
                Err(about::no_such_part("client", part, &known))
            }
            _ => Err(refusals::arity("client")),
        }
    }
}
