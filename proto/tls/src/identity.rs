//! The identity of a certificate's holder, which is stored in the certificate as the URI
//! `meridian://CLUSTER/ROLE/NAME`.

use std::fmt;
use std::time::{Duration, SystemTime};

use rustls_pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};

const SCHEME: &str = "meridian://";

/// The prefix of the URI in a certificate that carries the holder's revocation number (how many
/// times its name had been revoked), if that number is not 0. Releases without revocation ignore
/// this URI.
const REVOCATION_URI_PREFIX: &str = "urn:meridian:life:";

/// Maximum length of the name of a cluster or of a certificate's holder.
const NAME_BYTES_MAX: usize = 63;

/// The role that a certificate grants to its holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// A node of the cluster.
    Node,
    /// A client that reads and writes data.
    User,
    /// A client that may also administer the cluster.
    Operator,
    /// A client that reads metrics, and has no access to data.
    Monitor,
}

impl Role {
    const ALL: [Self; 4] = [Self::Node, Self::User, Self::Operator, Self::Monitor];

    const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::User => "user",
            Self::Operator => "operator",
            Self::Monitor => "monitor",
        }
    }
}

/// The holder of a certificate: a name and a role in a cluster.
///
/// Invariant: `cluster` and `name` each consist of 1 to 63 letters, digits, `-`, `_` or `.`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Identity {
    cluster: String,
    role: Role,
    name: String,
    /// The revocation number (`--life` on the command line): how many times the name had been
    /// revoked when the certificate was issued. Certificates with an earlier number grant no
    /// access.
    revocation_number: u32,
}

impl Identity {
    /// Creates an identity whose name has never been revoked. Returns `None` if `cluster` or `name`
    /// is not a valid name.
    pub fn new(cluster: &str, role: Role, name: &str) -> Option<Self> {
        let is_valid = is_valid_name(cluster) && is_valid_name(name);
        is_valid.then(|| Self {
            cluster: cluster.to_owned(),
            role,
            name: name.to_owned(),
            revocation_number: 0,
        })
    }

    /// Returns this identity with the revocation number `life` (how many times its name has been
    /// revoked).
    #[must_use]
    pub fn with_revocation_number(self, life: u32) -> Self {
        Self {
            revocation_number: life,
            ..self
        }
    }

    /// Returns how many times the holder's name had been revoked when the certificate was issued.
    pub const fn revocation_number(&self) -> u32 {
        self.revocation_number
    }

    /// Returns whether both identities have the same cluster, role and name, even if that name was
    /// revoked between the two certificates.
    pub fn is_same_holder(&self, other: &Self) -> bool {
        self.clone().with_revocation_number(other.revocation_number) == *other
    }

    /// Returns the URI that records in a certificate how many times the name had been revoked, or
    /// `None` if it never was.
    pub fn revocation_uri(&self) -> Option<String> {
        (self.revocation_number > 0)
            .then(|| format!("{REVOCATION_URI_PREFIX}{}", self.revocation_number))
    }

    /// Returns the name of the cluster.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the role of the holder.
    pub const fn role(&self) -> Role {
        self.role
    }

    /// Returns the name of the node or user.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the URI that represents this identity in a certificate.
    pub fn uri(&self) -> String {
        let (cluster, role, name) = (&self.cluster, self.role.as_str(), &self.name);
        format!("{SCHEME}{cluster}/{role}/{name}")
    }

    /// Parses the result of [`Self::uri`].
    pub fn parse(uri: &str) -> Option<Self> {
        let mut parts = uri.strip_prefix(SCHEME)?.split('/');
        let (cluster, role, name) = (parts.next()?, parts.next()?, parts.next()?);
        let role = Role::ALL
            .into_iter()
            .find(|candidate| candidate.as_str() == role)?;
        match parts.next() {
            None => Self::new(cluster, role, name),
            Some(_) => None,
        }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.role.as_str(), self.name)
    }
}

/// Returns whether `name` is valid. The characters are restricted because names appear in paths,
/// log lines and tables.
fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Returns the Meridian identity in a certificate, if it has one, and its expiry time. Returns
/// `None` if the certificate cannot be parsed.
pub(crate) fn parse_cert(
    certificate: &CertificateDer<'_>,
) -> Option<(Option<Identity>, SystemTime)> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let expiry_secs = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);
    let names = parsed.subject_alternative_name().ok()?;
    let names = names.iter().flat_map(|names| &names.value.general_names);
    let uris = names.filter_map(|name| {
        let GeneralName::URI(uri) = name else {
            return None;
        };
        Some(*uri)
    });
    let uris: Vec<&str> = uris.collect();
    let identity = identity_from_uris(&uris);
    Some((
        identity,
        SystemTime::UNIX_EPOCH + Duration::from_secs(expiry_secs),
    ))
}

/// Returns the identity that a certificate's URIs specify. Exactly one URI must name the holder,
/// and at most one may say how many times that name had been revoked.
fn identity_from_uris(uris: &[&str]) -> Option<Identity> {
    let mut found = uris.iter().filter_map(|uri| Identity::parse(uri));
    let identity = found.next().filter(|_| found.next().is_none())?;
    let mut lives = uris
        .iter()
        .filter_map(|uri| uri.strip_prefix(REVOCATION_URI_PREFIX));
    match (lives.next(), lives.next()) {
        (None, _) => Some(identity),
        (Some(life), None) => Some(identity.with_revocation_number(life.parse().ok()?)),
        (Some(_), Some(_)) => None,
    }
}

/// Returns the public key of a certificate.
#[cfg(feature = "authority")]
pub(crate) fn public_key(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    Some(parsed.public_key().subject_public_key.data.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_round_trips_through_its_uri() {
        for role in Role::ALL {
            let identity = Identity::new("demo", role, "n_1.b-c").unwrap();
            assert_eq!(Identity::parse(&identity.uri()), Some(identity));
        }
    }

    #[test]
    fn certificate_has_one_identity_and_at_most_one_revocation_number() {
        let alice = Identity::new("demo", Role::User, "alice").unwrap();
        let uri = alice.uri();
        let later = alice.clone().with_revocation_number(3);
        let life = later.revocation_uri().unwrap();
        assert_eq!(alice.revocation_uri(), None);
        assert_eq!(identity_from_uris(&[&uri]), Some(alice.clone()));
        assert_eq!(
            identity_from_uris(&[&uri, "https://example.com"]),
            Some(alice.clone())
        );
        assert_eq!(identity_from_uris(&[&uri, &life]), Some(later.clone()));
        assert!(later.is_same_holder(&alice) && later != alice);
        for ambiguous in [
            &[&uri, &life, "urn:meridian:life:4"][..],
            &[&uri, "urn:meridian:life:x"],
        ] {
            assert_eq!(identity_from_uris(ambiguous), None);
        }
        assert_eq!(
            identity_from_uris(&[&uri, "meridian://demo/user/bob"]),
            None
        );
    }

    #[test]
    fn malformed_uris_and_names_are_not_identities() {
        for uri in [
            "spiffe://demo/node/n1",
            "meridian://demo/node",
            "meridian://demo/node/",
            "meridian:///node/n1",
            "meridian://demo/root/n1",
            "meridian://demo/node/n1/n2",
            "meridian://demo/node/n 1",
        ] {
            assert_eq!(Identity::parse(uri), None, "{uri}");
        }
        assert_eq!(Identity::new("demo", Role::User, &"a".repeat(64)), None);
    }
}
