//! Validates the DNS names and IP addresses that third-party clients expect in a certificate.

use std::net::IpAddr;

use rcgen::SanType;
use rcgen::string::Ia5String;
use rustls_pki_types::DnsName;

/// Converts `host` into a subject alternative name. Returns `None` if it is neither a DNS name nor
/// an IP address.
pub(crate) fn subject_alt_name(host: &str) -> Option<SanType> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Some(SanType::IpAddress(address));
    }
    let name = host.strip_prefix("*.").unwrap_or(host);
    let is_name = DnsName::try_from(name).is_ok() && !name.ends_with('.');
    let name = is_name.then(|| Ia5String::try_from(host).ok())??;
    Some(SanType::DnsName(name))
}

/// Checks that `text` is a DNS name or IP address that can be put in a certificate, and returns it.
///
/// # Errors
/// Fails for any other text, such as an address with a port. The message suggests the correct
/// value.
pub fn parse_host(text: &str) -> Result<String, String> {
    if subject_alt_name(text).is_some() {
        return Ok(text.to_owned());
    }
    let rest = text.split_once("://").map_or(text, |(_scheme, rest)| rest);
    let rest = rest.split('/').next().unwrap_or(rest);
    let bracketed = rest.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    let suggestion = match (bracketed, rest.rsplit_once(':')) {
        (Some((address, _port)), _) => address,
        (None, Some((name, _port))) => name,
        (None, None) => rest.trim_end_matches('.'),
    };
    let problem = "is not a valid DNS name or IP address";
    Err(match subject_alt_name(suggestion) {
        Some(_) => format!("{text:?} {problem}: use {suggestion}"),
        None => format!("{text:?} {problem}: use a value such as n1.example.com or 10.0.0.1"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_hosts_are_accepted_and_invalid_ones_get_a_suggestion() {
        for good in [
            "n1",
            "n1.example.com",
            "*.example.com",
            "10.0.0.1",
            "::1",
            "a_b",
        ] {
            assert_eq!(parse_host(good).as_deref(), Ok(good));
        }
        for (bad, suggestion) in [
            ("https://n1:7400", "use n1"),
            ("n1:7400", "use n1"),
            ("http://10.0.0.1/metrics", "use 10.0.0.1"),
            ("[::1]:7400", "use ::1"),
            ("n1.example.com.", "use n1.example.com"),
            ("", "as n1.example.com"),
            ("n 1", "as n1.example.com"),
            ("10.0.0", "as n1.example.com"),
            ("-n1", "as n1.example.com"),
        ] {
            let message = parse_host(bad).unwrap_err();
            assert!(
                message.ends_with(suggestion) || message.contains(suggestion),
                "{message}"
            );
        }
    }
}
