//! What is wrong with a file that is to hold a key or certificates, and the command that mends it.
//!
//! Invariant: all that is said is fixed words and the file's path. The errors of libraries may hold the file itself, a private key too,
//! and are never passed on.

use std::path::Path;

/// What a file is to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// A private key.
    Key,
    /// One certificate or several.
    Certificates,
}

/// Sets the lines that begin and end a part on lines of their own, and breaks lines where that was written out.
const LINES: &str = r"sed -E 's/\\r|\\n/\n/g; s/-{5}(BEGIN|END) [A-Z0-9 ]+-{5}/\n&\n/g'";

/// Shorter texts are words rather than keys.
const BASE64_CHARS_MIN: usize = 64;

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    Empty,
    ByteOrderMark,
    Utf16,
    Der,
    /// PKCS #12.
    Bundle,
    /// Line breaks are missing, or written as `\n`, or lines are indented.
    Lines,
    /// A whole file in base64, as secrets stand in YAML.
    Base64,
    /// The lines that say what it is are missing.
    Frame,
    Encrypted,
    /// A key as ssh keeps them.
    Ssh,
    /// A key in a form that TLS takes, and that signs no certificates here.
    #[cfg_attr(not(feature = "authority"), expect(dead_code, reason = "for CAs"))]
    Form,
    CutOff,
    Damaged,
    /// It holds this instead.
    Holds(&'static str),
}

impl Flaw {
    /// What is wrong with a file in which nothing was found that is wanted.
    pub(crate) fn of(bytes: &[u8], wanted: Wanted) -> Self {
        if bytes.trim_ascii().is_empty() {
            return Self::Empty;
        }
        if bytes.starts_with(b"\xEF\xBB\xBF") {
            return Self::ByteOrderMark;
        }
        if is_binary(bytes) {
            return match bytes {
                [0x30, 0x82, _, _, 2, 1, 3, ..] => Self::Bundle,
                [0x30, ..] => Self::Der,
                _ if bytes.contains(&0) => Self::Utf16,
                _ => Self::Damaged,
            };
        }
        match std::str::from_utf8(bytes) {
            Ok(text) if text.contains("-----BEGIN ") => Self::of_parts(text, wanted),
            Ok(text) => Self::of_words(text),
            Err(_not_text) => Self::Damaged,
        }
    }

    fn of_parts(text: &str, wanted: Wanted) -> Self {
        let holds = |part: &str| text.contains(part);
        let holds_wanted = match wanted {
            Wanted::Key => holds("PRIVATE KEY-----"),
            Wanted::Certificates => holds("BEGIN CERTIFICATE-----"),
        };
        if !text.lines().all(is_whole) {
            Self::Lines
        } else if wanted == Wanted::Key && holds("ENCRYPTED") {
            Self::Encrypted
        } else if wanted == Wanted::Key && holds("OPENSSH PRIVATE KEY") {
            Self::Ssh
        } else if !holds("-----END ") {
            Self::CutOff
        } else if holds_wanted {
            Self::Damaged
        } else if holds("PRIVATE KEY-----") {
            Self::Holds("a private key")
        } else if holds("CERTIFICATE REQUEST-----") {
            Self::Holds("a certificate signing request")
        } else if holds("CERTIFICATE-----") {
            Self::Holds("a certificate")
        } else if holds("PUBLIC KEY-----") {
            Self::Holds("a public key")
        } else {
            Self::Holds("unrecognized data")
        }
    }

    fn of_words(text: &str) -> Self {
        match text.trim_start() {
            text if !is_base64(text) => Self::Holds("unrecognized data"),
            // "-----" in base64.
            text if text.starts_with("LS0tLS") => Self::Base64,
            _ => Self::Frame,
        }
    }

    /// For after the file's path.
    pub(crate) fn told(self, path: &Path, wanted: Wanted) -> String {
        let what = self.words(wanted);
        match self.mended(&quoted(path), wanted) {
            Some(command) => format!("{what}; to fix the file, run `{command}`"),
            None => format!(
                "{what}: restore the correct file, or create a new certificate and key with `kv certs`"
            ),
        }
    }

    fn words(self, wanted: Wanted) -> String {
        let what = match self {
            Self::Empty => "is empty",
            Self::ByteOrderMark => "starts with a byte order mark, which PEM does not allow",
            Self::Utf16 => "is encoded as UTF-16, but PEM files must be ASCII",
            Self::Der => "is in DER format, but PEM is required",
            Self::Bundle => "is a PKCS #12 bundle, but PEM is required",
            Self::Lines => {
                "is not valid PEM because its line breaks are missing or its lines are indented"
            }
            Self::Base64 => "is a PEM file wrapped in an extra layer of base64",
            Self::Frame => "is missing the PEM BEGIN and END lines",
            Self::Encrypted => "is encrypted, and password-protected keys are not supported",
            Self::Ssh => "is in OpenSSH format, but a PEM key (PKCS #8) is required",
            Self::Form => "is not in PKCS #8 format, which is required for a CA's private key",
            Self::CutOff => "is truncated",
            Self::Damaged => "is damaged and cannot be parsed as PEM",
            Self::Holds(other) => {
                return match wanted {
                    Wanted::Key => format!("contains {other} instead of a private key"),
                    Wanted::Certificates => format!("contains {other} instead of a certificate"),
                };
            }
        };
        what.to_owned()
    }

    /// A command that leaves the file's owner and mode as they are.
    pub(crate) fn mended(self, path: &str, wanted: Wanted) -> Option<String> {
        let (kind, of_bundle) = match wanted {
            Wanted::Key => ("pkey", "-nodes -nocerts"),
            Wanted::Certificates => ("x509", "-nokeys"),
        };
        let read = match self {
            Self::ByteOrderMark => format!("tail -c +4 {path}"),
            Self::Utf16 => format!("iconv -f UTF-16 -t ASCII {path}"),
            Self::Der => format!("openssl {kind} -inform DER -in {path}"),
            Self::Bundle => format!("openssl pkcs12 {of_bundle} -in {path}"),
            Self::Lines => format!("{LINES} {path} | grep ."),
            Self::Base64 => format!("base64 -d {path}"),
            Self::Frame => format!("base64 -d {path} | openssl {kind} -inform DER"),
            Self::Encrypted | Self::Form => format!("openssl pkey -in {path}"),
            Self::Ssh => return Some(format!("ssh-keygen -p -N '' -m pkcs8 -f {path}")),
            Self::Empty | Self::CutOff | Self::Damaged | Self::Holds(_) => return None,
        };
        Some(format!("text=$({read}) && echo \"$text\" > {path}"))
    }
}

/// Whether a text is as long as a key, and begins as one: keys and certificates are sequences, which begin with M; `LS0` are dashes.
fn is_base64(text: &str) -> bool {
    let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"+/= \r\n".contains(&byte);
    let begins = text.starts_with('M') || text.starts_with("LS0");
    begins && text.len() >= BASE64_CHARS_MIN && text.bytes().all(is_base64)
}

/// Whether a text that was given for a path is what stands in a file of keys.
pub(crate) fn is_content(path: &str) -> bool {
    // A folder may have been put in front of it.
    let parts = path
        .char_indices()
        .filter(|(_, character)| *character == '/');
    let ends = parts.filter_map(|(at, _)| path.get(at + 1..));
    path.contains("-----BEGIN") || std::iter::once(path).chain(ends).any(is_base64)
}

/// Whether there is anything that text does not have.
fn is_binary(bytes: &[u8]) -> bool {
    let is_text = |byte: &u8| !byte.is_ascii_control() || byte.is_ascii_whitespace();
    !bytes.iter().all(is_text) || std::str::from_utf8(bytes).is_err()
}

/// Whether a line that begins or ends a part holds nothing else.
fn is_whole(line: &str) -> bool {
    let has_mark = line.contains("-----BEGIN ") || line.contains("-----END ");
    let line = line.trim_end();
    !has_mark
        || (line.starts_with("-----")
            && line.ends_with("-----")
            && line.matches("-----").count() == 2)
}

/// As a shell takes it.
fn quoted(path: &Path) -> String {
    let path = path.display().to_string();
    let is_plain = |character: char| character.is_alphanumeric() || "/._-+,:@".contains(character);
    if path.chars().all(is_plain) {
        return path;
    }
    format!("'{}'", path.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_one_word_for_a_shell() {
        for (path, word) in [("certs/n1.key", "certs/n1.key"), ("it's", r"'it'\''s'")] {
            assert_eq!(quoted(Path::new(path)), word);
        }
    }
}
