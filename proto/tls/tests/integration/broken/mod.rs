//! Generates broken variants of a private key file, and checks that error messages do not leak
//! their contents. The tests of all programs share this module.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

/// The length of the shortest sequence of key bytes that counts as a leak.
const LEAK_BYTES_MIN: usize = 8;

/// A private key file that is broken in one particular way.
pub(crate) struct BrokenKey {
    /// A short name for the defect.
    pub(crate) name: &'static str,
    /// The contents of the file.
    pub(crate) bytes: Vec<u8>,
    /// A phrase that the error message must contain when the file is loaded as a key.
    pub(crate) expected_error: &'static str,
}

/// Returns every broken variant of `key`, which is a valid private key in PEM format.
pub(crate) fn broken_keys(key: &str) -> Vec<BrokenKey> {
    let body: String = key.lines().filter(|line| !line.starts_with('-')).collect();
    let utf16: Vec<u8> = std::iter::once(0xFEFF)
        .chain(key.encode_utf16())
        .flat_map(u16::to_le_bytes)
        .collect();
    let corrupt = |byte: u8| if byte == b'M' { 0xff } else { byte };
    let not_text = key.bytes().map(corrupt).collect();
    let labelled = |label: &str| key.replace("PRIVATE KEY", label);
    let all = [
        ("one line", key.replace('\n', " "), "line breaks"),
        ("no breaks", key.replace('\n', ""), "line breaks"),
        ("written breaks", key.replace('\n', "\\n"), "line breaks"),
        (
            "quoted",
            format!("\"{}\"", key.replace('\n', "\\r\\n")),
            "line breaks",
        ),
        (
            "indented",
            format!("  {}", key.replace('\n', "\n  ")),
            "line breaks",
        ),
        (
            "byte order mark",
            format!("\u{feff}{key}"),
            "byte order mark",
        ),
        ("base64 twice", BASE64.encode(key), "base64"),
        ("body alone", body.clone(), "BEGIN and END lines"),
        ("encrypted", labelled("ENCRYPTED PRIVATE KEY"), "encrypted"),
        (
            "encrypted of old",
            key.replacen(
                '\n',
                "\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\n",
                1,
            ),
            "encrypted",
        ),
        ("of ssh", labelled("OPENSSH PRIVATE KEY"), "OpenSSH"),
        ("cut off", key.chars().take(120).collect(), "truncated"),
        ("damaged", key.replacen('M', "!", 1), "damaged"),
        ("public", labelled("PUBLIC KEY"), "a public key"),
        ("certificate", labelled("CERTIFICATE"), "a certificate"),
        ("empty", String::new(), "empty"),
        ("blank", "\n \n".to_owned(), "empty"),
        ("words", "the key of alice".to_owned(), "unrecognized data"),
    ];
    let text = all.map(|(name, text, expected_error)| (name, text.into_bytes(), expected_error));
    let binary = [
        ("utf-16", utf16, "UTF-16"),
        ("der", BASE64.decode(body).unwrap(), "DER"),
        ("not text", not_text, "damaged"),
    ];
    let all = text.into_iter().chain(binary);
    all.map(|(name, bytes, expected_error)| BrokenKey {
        name,
        bytes,
        expected_error,
    })
    .collect()
}

/// Asserts that `output` contains no part of `file`, whether as text, as decimal bytes or in
/// hexadecimal.
pub(crate) fn assert_not_leaked(output: &str, file: &[u8]) {
    for window in file.windows(LEAK_BYTES_MIN) {
        let numbers = format!("{window:?}");
        let numbers = numbers.trim_matches(['[', ']']);
        let hex = window
            .iter()
            .fold(String::new(), |hex, byte| format!("{hex}{byte:02x}"));
        let text = std::str::from_utf8(window).ok();
        let text = text.filter(|text| !text.trim().is_empty());
        let forms = [Some(numbers), Some(hex.as_str()), text];
        let found = forms
            .into_iter()
            .flatten()
            .find(|form| output.contains(form));
        assert_eq!(found, None, "in {output:?}");
    }
}
