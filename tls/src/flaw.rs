//! Diagnoses a file that should contain a key or certificates, and suggests a command that fixes
//! it.
//!
//! Invariant: a message consists only of fixed text and the file's path. Library errors can contain
//! the file's contents, including a private key, so they are never passed on.

use std::path::Path;

/// The kind of content that a file should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// A private key.
    Key,
    /// One or more certificates.
    Certificates,
}

/// A command that moves the PEM `BEGIN` and `END` markers onto their own lines, and converts
/// escaped line breaks into real ones.
const LINES: &str = r"sed -E 's/\\r|\\n/\n/g; s/-{5}(BEGIN|END) [A-Z0-9 ]+-{5}/\n&\n/g'";

/// Minimum length of a text that is treated as a base64 key. Shorter texts are more likely ordinary
/// words.
const BASE64_CHARS_MIN: usize = 64;

/// The reason why a file contains no usable key or certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    Empty,
    ByteOrderMark,
    Utf16,
    Der,
    /// The file is a PKCS #12 bundle.
    Bundle,
    /// Line breaks are missing or escaped as `\n`, or lines are indented.
    Lines,
    /// The entire PEM file is encoded in base64, like a secret in a YAML manifest.
    Base64,
    /// The `BEGIN` and `END` lines are missing.
    Frame,
    Encrypted,
    /// The key is in OpenSSH format.
    Ssh,
    /// The key is not in PKCS #8 format. TLS accepts such a key, but the CA cannot sign
    /// certificates with it.
    #[cfg_attr(not(feature = "authority"), expect(dead_code, reason = "for CAs"))]
    Form,
    CutOff,
    Damaged,
    /// The file has the described content instead of the expected one.
    Holds(&'static str),
}

impl Flaw {
    /// Diagnoses a file in which the PEM parser did not find the `expected` content.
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
            // This prefix is "-----" in base64.
            text if text.starts_with("LS0tLS") => Self::Base64,
            _ => Self::Frame,
        }
    }

    /// Returns the description of the problem and its remedy, worded to follow the file's path in
    /// an error message.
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

    /// Returns a shell command that fixes the file, if there is one. The command preserves the
    /// file's owner and mode.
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

/// Returns whether `text` looks like a key or certificate in base64, by its length and its first
/// characters. DER sequences start with `M` in base64, and the dashes of a PEM file start with
/// `LS0`.
fn is_base64(text: &str) -> bool {
    let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"+/= \r\n".contains(&byte);
    let begins = text.starts_with('M') || text.starts_with("LS0");
    begins && text.len() >= BASE64_CHARS_MIN && text.bytes().all(is_base64)
}

/// Returns whether a supposed path is actually the content of a key or certificate file.
pub(crate) fn is_content(path: &str) -> bool {
    // A directory may have been prepended to the content.
    let parts = path
        .char_indices()
        .filter(|(_, character)| *character == '/');
    let ends = parts.filter_map(|(at, _)| path.get(at + 1..));
    path.contains("-----BEGIN") || std::iter::once(path).chain(ends).any(is_base64)
}

/// Returns whether `bytes` contains control characters other than whitespace, or invalid UTF-8.
fn is_binary(bytes: &[u8]) -> bool {
    let is_text = |byte: &u8| !byte.is_ascii_control() || byte.is_ascii_whitespace();
    !bytes.iter().all(is_text) || std::str::from_utf8(bytes).is_err()
}

/// Returns `false` if `line` contains a `BEGIN` or `END` marker together with other text.
fn is_whole(line: &str) -> bool {
    let has_mark = line.contains("-----BEGIN ") || line.contains("-----END ");
    let line = line.trim_end();
    !has_mark
        || (line.starts_with("-----")
            && line.ends_with("-----")
            && line.matches("-----").count() == 2)
}

/// Quotes `path` as a single shell argument.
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
