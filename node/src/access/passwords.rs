//! Password hashing and verification, on blocking threads and with limited concurrency.
//!
//! Invariants:
//! * verifying an unknown user name takes as much work as verifying a known one;
//! * wrong passwords delay their sender, but never a client that has the correct password;
//! * a password never appears in a message or log, and stays in memory only while it is verified.
//!
//! Results are cached under a keyed hash, whose key lasts for the life of the process. The cache is
//! needed because programs log in once per connection, and some once per request.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::Duration;

use argon2::password_hash::{PasswordHash, PasswordHasher as _, PasswordVerifier as _, SaltString};
use argon2::{Algorithm, Argon2, Params, Version};
use tokio::sync::Semaphore;

use crate::convert::Failure;

/// Maximum number of concurrent hash computations. Each uses 19 MiB, and one CPU for about 50 ms.
const AT_ONCE: usize = 2;

/// Maximum number of hash computations that are queued or running. Further ones are rejected
/// immediately.
const WAITING_MAX: usize = 32;

/// Maximum length of a password in bytes. The limit bounds the input that must be read for hashing.
pub(crate) const PASSWORD_BYTES_MAX: usize = 1024;

/// Maximum number of pairs of user name and address for which failed logins are counted.
const REMEMBERED_MAX: usize = 4096;

/// The delay after the first wrong password. Each further one doubles it, up to `DELAY_MAX`.
const DELAY_FIRST: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(5);

/// The delay for a password that is cached as wrong. It is fixed, because rejecting such a password
/// needs no hashing.
const DELAY_KNOWN: Duration = Duration::from_secs(1);

/// Maximum time that a login waits behind other logins with the same user name and address.
const TURN_MAX: Duration = Duration::from_secs(10);

/// Maximum number of cached verification results, successful or not. The cache is cleared when it
/// is full.
const KNOWN_MAX: usize = 4096;

/// The number of consecutive wrong passwords for one user name and address. The lock is held during
/// each attempt.
type Wrong = Arc<tokio::sync::Mutex<u32>>;

/// Hashes and verifies passwords, caches the results, and throttles failed logins.
#[derive(Debug)]
pub(crate) struct Passwords {
    hashing: Semaphore,
    waiting: AtomicUsize,
    wrong: Mutex<BTreeMap<(String, IpAddr), Wrong>>,
    known: Known,
}

/// Earlier verification results, indexed by a keyed hash of the password and of the stored hash
/// that it was verified against.
#[derive(Debug)]
struct Known {
    /// The random key for the keyed hash. `None` if the OS provided no random bytes, which disables
    /// the cache.
    key: Option<[u8; blake3::KEY_LEN]>,
    /// Whether the password was correct, by fingerprint.
    compared: Mutex<BTreeMap<[u8; blake3::OUT_LEN], bool>>,
}

impl Default for Known {
    fn default() -> Self {
        let mut key = [0; blake3::KEY_LEN];
        let drawn = getrandom::fill(&mut key);
        Self {
            key: drawn.is_ok().then_some(key),
            compared: Mutex::default(),
        }
    }
}

impl Known {
    /// Returns the cache key for verifying `password` against the stored `hash`, or `None` if the
    /// cache is disabled.
    ///
    /// Changing a user's password changes the stored hash, so cached results for the old password
    /// stop matching.
    fn mark(&self, password: &str, hash: &str) -> Option<[u8; blake3::OUT_LEN]> {
        let mut hasher = blake3::Hasher::new_keyed(self.key.as_ref()?);
        hasher.update(&(hash.len() as u64).to_be_bytes());
        hasher.update(hash.as_bytes()).update(password.as_bytes());
        Some(*hasher.finalize().as_bytes())
    }

    fn was_right(&self, mark: Option<[u8; blake3::OUT_LEN]>) -> Option<bool> {
        let compared = self.compared.lock().unwrap_or_else(PoisonError::into_inner);
        compared.get(&mark?).copied()
    }

    fn remember(&self, mark: Option<[u8; blake3::OUT_LEN]>, is_right: bool) {
        let Some(mark) = mark else { return };
        let mut compared = self.compared.lock().unwrap_or_else(PoisonError::into_inner);
        if compared.len() >= KNOWN_MAX {
            compared.clear();
        }
        compared.insert(mark, is_right);
    }
}

impl Default for Passwords {
    fn default() -> Self {
        Self {
            hashing: Semaphore::new(AT_ONCE),
            waiting: AtomicUsize::new(0),
            wrong: Mutex::default(),
            known: Known::default(),
        }
    }
}

/// A guard that counts one queued or running hash computation until it is dropped.
struct Waits<'a> {
    all: &'a AtomicUsize,
    before: usize,
}

impl<'a> Waits<'a> {
    fn begin(all: &'a AtomicUsize) -> Self {
        let before = all.fetch_add(1, Ordering::AcqRel);
        Self { all, before }
    }
}

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        self.all.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Returns the hasher that the OWASP Password Storage Cheat Sheet recommends: Argon2id with 19 MiB,
/// two passes and one lane.
fn argon2() -> Argon2<'static> {
    Argon2::new(Algorithm::Argon2id, Version::V0x13, Params::DEFAULT)
}

fn hashed(password: &str) -> Option<String> {
    let mut salt = [0; 16];
    getrandom::fill(&mut salt).ok()?;
    let salt = SaltString::encode_b64(&salt).ok()?;
    let hash = argon2().hash_password(password.as_bytes(), &salt).ok()?;
    Some(hash.to_string())
}

fn is_right(password: &str, hash: &str) -> bool {
    let hash = PasswordHash::new(hash);
    hash.is_ok_and(|hash| argon2().verify_password(password.as_bytes(), &hash).is_ok())
}

/// The hash that a password is verified against if the user does not exist or has no password, so
/// that the check takes the usual time.
static NOBODY: LazyLock<String> = LazyLock::new(|| hashed("nobody").unwrap_or_default());

fn delay(wrong: u32) -> Duration {
    let doubled = DELAY_FIRST.saturating_mul(1_u32 << wrong.saturating_sub(1).min(10));
    doubled.min(DELAY_MAX)
}

impl Passwords {
    /// Returns whether `text` is an Argon2id hash that costs no more than the hashes that nodes
    /// create.
    ///
    /// A hash with higher memory or time parameters would impose that cost on every login.
    pub(crate) fn is_hash(text: &str) -> bool {
        let hash = PasswordHash::new(text).ok();
        let hash = hash.filter(|hash| hash.algorithm == Algorithm::Argon2id.ident());
        let params = hash.filter(|hash| hash.hash.is_some());
        let params = params.and_then(|hash| Params::try_from(&hash).ok());
        params.is_some_and(|params| {
            params.m_cost() <= Params::DEFAULT_M_COST
                && params.t_cost() <= Params::DEFAULT_T_COST
                && params.p_cost() <= Params::DEFAULT_P_COST
        })
    }

    /// Hashes a new password with a random salt.
    pub(crate) async fn hash(&self, password: String) -> Result<String, Failure> {
        if password.len() > PASSWORD_BYTES_MAX {
            let found = password.len();
            let reason = "INVALID_ARGUMENT";
            return Err(Failure::too_large(
                reason,
                "password",
                found,
                PASSWORD_BYTES_MAX,
            ));
        }
        let hash = self.apart(move || hashed(&password)).await?;
        hash.ok_or_else(Failure::unexpected_answer)
    }

    /// Verifies the password of the user `name` against the stored `hash`, and delays the response
    /// if it is wrong.
    ///
    /// Verification continues if the caller is cancelled. Otherwise a client could avoid the delay
    /// by disconnecting.
    pub(super) async fn check(
        self: &Arc<Self>,
        name: String,
        from: IpAddr,
        password: String,
        hash: Option<String>,
    ) -> Result<(), Failure> {
        let mark = hash
            .as_ref()
            .and_then(|hash| self.known.mark(&password, hash));
        match self.known.was_right(mark) {
            Some(true) => return Ok(()),
            Some(false) => {
                // Sleep without taking the lock, so that a program with an outdated password does
                // not delay other clients with the same user name and address.
                tokio::time::sleep(DELAY_KNOWN).await;
                return Err(Failure::login_failed());
            }
            None => {}
        }
        let own = Arc::clone(self);
        let checked = tokio::spawn(async move {
            let wrong = own.wrong_of(name, from);
            let turn = tokio::time::timeout(TURN_MAX, wrong.lock()).await;
            let mut wrong = turn.map_err(|_elapsed| Failure::too_many_logins())?;
            // If many connections log in concurrently, the first one verifies the password and the
            // others use its result.
            if own.known.was_right(mark) == Some(true) {
                return Ok(());
            }
            let right = own.apart(move || {
                let is_known = hash.is_some();
                is_right(&password, hash.as_ref().unwrap_or(&NOBODY)) && is_known
            });
            let is_right = right.await?;
            own.known.remember(mark, is_right);
            if is_right {
                *wrong = 0;
                return Ok(());
            }
            *wrong = wrong.saturating_add(1);
            tokio::time::sleep(delay(*wrong)).await;
            Err(Failure::login_failed())
        });
        checked
            .await
            .unwrap_or_else(|_ended| Err(Failure::draining()))
    }

    /// Runs CPU-intensive `work` on a blocking thread, so that it delays no other task. Fails if
    /// too much work is already queued.
    async fn apart<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let waits = Waits::begin(&self.waiting);
        if waits.before >= WAITING_MAX {
            return Err(Failure::too_many_logins());
        }
        let _permit = self.hashing.acquire().await;
        let done = tokio::task::spawn_blocking(work).await;
        done.map_err(|_ended| Failure::draining())
    }

    fn wrong_of(&self, name: String, from: IpAddr) -> Wrong {
        let mut all = self.wrong.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= REMEMBERED_MAX {
            all.retain(|_, wrong| Arc::strong_count(wrong) > 1);
        }
        Arc::clone(all.entry((name, from)).or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    async fn try_one(passwords: &Arc<Passwords>, password: &str, hash: Option<&String>) -> bool {
        let hash = hash.cloned();
        let tried = passwords
            .check("alice".to_owned(), HERE, password.to_owned(), hash)
            .await;
        if let Err(failure) = &tried {
            assert_eq!(failure.reason(), "LOGIN_FAILED");
        }
        tried.is_ok()
    }

    #[tokio::test]
    async fn the_right_password_is_taken_after_wrong_ones() {
        let passwords = Arc::<Passwords>::default();
        let hash = passwords.hash("secret".to_owned()).await.unwrap();
        assert!(!hash.contains("secret") && Passwords::is_hash(&hash));
        assert!(!try_one(&passwords, "wrong", Some(&hash)).await);
        assert!(try_one(&passwords, "secret", Some(&hash)).await);
    }

    #[tokio::test]
    async fn a_name_without_a_password_is_refused_as_with_a_wrong_one() {
        let passwords = Arc::<Passwords>::default();
        assert!(!try_one(&passwords, "nobody", None).await);
        assert!(!try_one(&passwords, "", None).await);
    }

    #[tokio::test]
    async fn a_password_that_was_right_is_known_again_until_it_changes() {
        let passwords = Arc::<Passwords>::default();
        let [old, new] = ["old", "new"].map(str::to_owned);
        let old_hash = passwords.hash(old).await.unwrap();
        let new_hash = passwords.hash(new).await.unwrap();
        assert!(try_one(&passwords, "old", Some(&old_hash)).await);
        // Fill the queue, so that the login can succeed only if it needs no hashing.
        passwords.waiting.store(WAITING_MAX, Ordering::Release);
        assert!(try_one(&passwords, "old", Some(&old_hash)).await);
        passwords.waiting.store(0, Ordering::Release);
        assert!(!try_one(&passwords, "old", Some(&new_hash)).await);
    }

    #[test]
    fn each_wrong_password_delays_longer_up_to_a_bound() {
        assert_eq!(delay(1), DELAY_FIRST);
        assert_eq!(delay(3), DELAY_FIRST * 4);
        assert_eq!(delay(u32::MAX), DELAY_MAX);
    }

    #[tokio::test]
    async fn a_password_past_the_limit_is_refused_unhashed() {
        let long = "x".repeat(PASSWORD_BYTES_MAX + 1);
        let refused = Passwords::default().hash(long).await.unwrap_err();
        assert_eq!(refused.reason(), "INVALID_ARGUMENT");
    }
}
