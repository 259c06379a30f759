//! Diagnoses a file that should contain a key or certificates, and suggests a command that fixes
//! it.
//!
//! Invariant: a message consists only of fixed text and the file's path. Library errors can contain
//! the file's contents, including a private key, so they are never passed on.

use std::path::Path;

/// The kind of content that a PEM file is expected to have: a private key or certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PemKind {
    /// A private key.
    Key,
    /// One or more certificates.
    Certificates,
}

/// A command that moves the PEM `BEGIN` and `END` markers onto their own lines, and converts
/// escaped line breaks into real ones.
const FIX_LINE_BREAKS: &str = r"sed -E 's/\\r|\\n/\n/g; s/-{5}(BEGIN|END) [A-Z0-9 ]+-{5}/\n&\n/g'";

/// Minimum length of a text that is treated as a base64 key. Shorter texts are more likely ordinary
/// words.
const BASE64_CHARS_MIN: usize = 64;

/// The reason why a file contains no usable key or certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CertFileError {
    Empty,
    ByteOrderMark,
    Utf16,
    Der,
    /// The file is a PKCS #12 bundle.
    Pkcs12,
    /// Line breaks are missing or escaped as `\n`, or lines are indented.
    BadLineBreaks,
    /// The entire PEM file is encoded in base64, like a secret in a YAML manifest.
    Base64,
    /// The `BEGIN` and `END` lines are missing.
    MissingMarkers,
    Encrypted,
    /// The key is in OpenSSH format.
    OpenSsh,
    /// The key is not in PKCS #8 format. TLS accepts such a key, but the CA cannot sign
    /// certificates with it.
    #[cfg_attr(not(feature = "authority"), expect(dead_code, reason = "for CAs"))]
    NotPkcs8,
    Truncated,
    Damaged,
    /// The file contains something other than the expected key or certificate. The string says
    /// what, such as "a public key".
    WrongContent(&'static str),
}

impl CertFileError {
    /// Diagnoses a file in which the PEM parser did not find the `expected` content.
    pub(crate) fn diagnose(bytes: &[u8], expected: PemKind) -> Self {
        if bytes.trim_ascii().is_empty() {
            return Self::Empty;
        }
        if bytes.starts_with(b"\xEF\xBB\xBF") {
            return Self::ByteOrderMark;
        }
        if is_binary(bytes) {
            return match bytes {
                [0x30, 0x82, _, _, 2, 1, 3, ..] => Self::Pkcs12,
                [0x30, ..] => Self::Der,
                _ if bytes.contains(&0) => Self::Utf16,
                _ => Self::Damaged,
            };
        }
        match std::str::from_utf8(bytes) {
            Ok(text) if text.contains("-----BEGIN ") => Self::diagnose_pem(text, expected),
            Ok(text) => Self::diagnose_bare_text(text),
            Err(_not_text) => Self::Damaged,
        }
    }

    fn diagnose_pem(text: &str, expected: PemKind) -> Self {
        let has = |part: &str| text.contains(part);
        let has_expected = match expected {
            PemKind::Key => has("PRIVATE KEY-----"),
            PemKind::Certificates => has("BEGIN CERTIFICATE-----"),
        };
        if !text.lines().all(is_well_formed_line) {
            Self::BadLineBreaks
        } else if expected == PemKind::Key && has("ENCRYPTED") {
            Self::Encrypted
        } else if expected == PemKind::Key && has("OPENSSH PRIVATE KEY") {
            Self::OpenSsh
        } else if !has("-----END ") {
            Self::Truncated
        } else if has_expected {
            Self::Damaged
        } else if has("PRIVATE KEY-----") {
            Self::WrongContent("a private key")
        } else if has("CERTIFICATE REQUEST-----") {
            Self::WrongContent("a certificate signing request")
        } else if has("CERTIFICATE-----") {
            Self::WrongContent("a certificate")
        } else if has("PUBLIC KEY-----") {
            Self::WrongContent("a public key")
        } else {
            Self::WrongContent("unrecognized data")
        }
    }

    fn diagnose_bare_text(text: &str) -> Self {
        match text.trim_start() {
            text if !is_base64(text) => Self::WrongContent("unrecognized data"),
            // This prefix is "-----" in base64.
            text if text.starts_with("LS0tLS") => Self::Base64,
            _ => Self::MissingMarkers,
        }
    }

    /// Returns the description of the problem and its remedy, worded to follow the file's path in
    /// an error message.
    pub(crate) fn message(self, path: &Path, expected: PemKind) -> String {
        let problem = self.describe(expected);
        match self.fix_command(&shell_quote(path), expected) {
            Some(command) => format!("{problem}; to fix the file, run `{command}`"),
            None => format!(
                "{problem}: restore the correct file, or create a new certificate and key with `kv certs`"
            ),
        }
    }

    fn describe(self, expected: PemKind) -> String {
        let problem = match self {
            Self::Empty => "is empty",
            Self::ByteOrderMark => "starts with a byte order mark, which PEM does not allow",
            Self::Utf16 => "is encoded as UTF-16, but PEM files must be ASCII",
            Self::Der => "is in DER format, but PEM is required",
            Self::Pkcs12 => "is a PKCS #12 bundle, but PEM is required",
            Self::BadLineBreaks => {
                "is not valid PEM because its line breaks are missing or its lines are indented"
            }
            Self::Base64 => "is a PEM file wrapped in an extra layer of base64",
            Self::MissingMarkers => "is missing the PEM BEGIN and END lines",
            Self::Encrypted => "is encrypted, and password-protected keys are not supported",
            Self::OpenSsh => "is in OpenSSH format, but a PEM key (PKCS #8) is required",
            Self::NotPkcs8 => "is not in PKCS #8 format, which is required for a CA's private key",
            Self::Truncated => "is truncated",
            Self::Damaged => "is damaged and cannot be parsed as PEM",
            Self::WrongContent(other) => {
                return match expected {
                    PemKind::Key => format!("contains {other} instead of a private key"),
                    PemKind::Certificates => format!("contains {other} instead of a certificate"),
                };
            }
        };
        problem.to_owned()
    }

    /// Returns a shell command that fixes the file, if there is one. The command preserves the
    /// file's owner and mode.
    pub(crate) fn fix_command(self, path: &str, expected: PemKind) -> Option<String> {
        let (kind, pkcs12_flags) = match expected {
            PemKind::Key => ("pkey", "-nodes -nocerts"),
            PemKind::Certificates => ("x509", "-nokeys"),
        };
        let convert = match self {
            Self::ByteOrderMark => format!("tail -c +4 {path}"),
            Self::Utf16 => format!("iconv -f UTF-16 -t ASCII {path}"),
            Self::Der => format!("openssl {kind} -inform DER -in {path}"),
            Self::Pkcs12 => format!("openssl pkcs12 {pkcs12_flags} -in {path}"),
            Self::BadLineBreaks => format!("{FIX_LINE_BREAKS} {path} | grep ."),
            Self::Base64 => format!("base64 -d {path}"),
            Self::MissingMarkers => format!("base64 -d {path} | openssl {kind} -inform DER"),
            Self::Encrypted | Self::NotPkcs8 => format!("openssl pkey -in {path}"),
            Self::OpenSsh => return Some(format!("ssh-keygen -p -N '' -m pkcs8 -f {path}")),
            Self::Empty | Self::Truncated | Self::Damaged | Self::WrongContent(_) => return None,
        };
        Some(format!("text=$({convert}) && echo \"$text\" > {path}"))
    }
}

/// Returns whether `text` looks like a key or certificate in base64, by its length and its first
/// characters. DER sequences start with `M` in base64, and the dashes of a PEM file start with
/// `LS0`.
fn is_base64(text: &str) -> bool {
    let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"+/= \r\n".contains(&byte);
    let has_prefix = text.starts_with('M') || text.starts_with("LS0");
    has_prefix && text.len() >= BASE64_CHARS_MIN && text.bytes().all(is_base64)
}

/// Returns whether a supposed path is actually the content of a key or certificate file.
pub(crate) fn is_key_material(path: &str) -> bool {
    // A directory may have been prepended to the content.
    let slashes = path
        .char_indices()
        .filter(|(_, character)| *character == '/');
    let suffixes = slashes.filter_map(|(at, _)| path.get(at + 1..));
    path.contains("-----BEGIN") || std::iter::once(path).chain(suffixes).any(is_base64)
}

/// Returns whether `bytes` contains control characters other than whitespace, or invalid UTF-8.
fn is_binary(bytes: &[u8]) -> bool {
    let is_text = |byte: &u8| !byte.is_ascii_control() || byte.is_ascii_whitespace();
    !bytes.iter().all(is_text) || std::str::from_utf8(bytes).is_err()
}

/// Returns `false` if `line` contains a `BEGIN` or `END` marker together with other text.
fn is_well_formed_line(line: &str) -> bool {
    let has_marker = line.contains("-----BEGIN ") || line.contains("-----END ");
    let line = line.trim_end();
    !has_marker
        || (line.starts_with("-----")
            && line.ends_with("-----")
            && line.matches("-----").count() == 2)
}

/// Quotes `path` as a single shell argument.
fn shell_quote(path: &Path) -> String {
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
    fn path_is_quoted_as_one_shell_argument() {
        for (path, argument) in [("certs/n1.key", "certs/n1.key"), ("it's", r"'it'\''s'")] {
            assert_eq!(shell_quote(Path::new(path)), argument);
        }
    }
}
