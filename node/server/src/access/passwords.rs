//! Password hashing and verification, on blocking threads and with limited concurrency.
//!
//! Invariants:
//! * an unknown user name takes the same work, cache entries and delays as a wrong password of a
//!   known one;
//! * wrong passwords delay their sender, but never a client that has the correct password;
//! * a password never appears in a message or log, and stays in memory only while it is verified.
//!
//! Results are cached under a keyed hash, whose key lasts for the life of the process. The cache is
//! needed because programs log in once per connection, and some once per request.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use argon2::password_hash::{PasswordHash, PasswordHasher as _, PasswordVerifier as _, SaltString};
use argon2::{Algorithm, Argon2, Params, Version};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::api_error::ApiError;

/// Maximum number of concurrent hash computations. Each uses 19 MiB, and one CPU for about 50 ms.
const CONCURRENT_HASHES_MAX: usize = 2;

/// Maximum number of hash computations that are queued or running. Further ones are rejected
/// immediately.
const WAITING_MAX: usize = 32;

/// Maximum length of a password in bytes. The limit bounds the input that must be read for hashing.
pub(crate) const PASSWORD_BYTES_MAX: usize = 1024;

/// Maximum number of pairs of user name and address for which failed logins are counted.
const FAILURE_COUNTS_MAX: usize = 4096;

/// How long the response to the first wrong password is delayed. Each further wrong password
/// doubles the delay, up to `DELAY_MAX`.
const DELAY_FIRST: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(5);

/// How long a login is delayed if its password is already cached as wrong. The delay does not grow
/// with further attempts, because rejecting such a password needs no hashing.
const DELAY_CACHED: Duration = Duration::from_secs(1);

/// Maximum time that a login waits behind other logins with the same user name and address.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(10);

/// Maximum number of cached verification results, successful or not. The cache is cleared when it
/// is full.
const CACHED_RESULTS_MAX: usize = 4096;

/// The number of consecutive wrong passwords for one user name and address. The lock is held during
/// each attempt.
type FailureCount = Arc<tokio::sync::Mutex<u32>>;

/// Hashes and verifies passwords, caches the results, and throttles failed logins.
#[derive(Debug)]
pub struct PasswordService {
    hashing: Semaphore,
    waiting: AtomicUsize,
    failures: Mutex<BTreeMap<(String, IpAddr), FailureCount>>,
    cache: VerificationCache,
}

/// Earlier verification results, indexed by a keyed hash of the user name, the password and the
/// stored hash that it was verified against.
#[derive(Debug)]
struct VerificationCache {
    /// The random secret with which passwords are hashed into cache keys. `None` if the OS provided
    /// no random bytes, which disables the cache.
    key: Option<[u8; blake3::KEY_LEN]>,
    /// Whether each verified password was correct.
    results: Mutex<BTreeMap<[u8; blake3::OUT_LEN], bool>>,
}

impl Default for VerificationCache {
    fn default() -> Self {
        let mut key = [0; blake3::KEY_LEN];
        let filled = getrandom::fill(&mut key);
        Self {
            key: filled.is_ok().then_some(key),
            results: Mutex::default(),
        }
    }
}

impl VerificationCache {
    /// Returns the cache key for verifying `password` against the stored `hash` of the user `name`,
    /// or `None` if the cache is disabled.
    ///
    /// Changing a user's password changes the stored hash, so cached results for the old password
    /// stop matching. The name is included because all unknown users have the same empty hash: a
    /// cache hit under a new name would reveal that it is unknown too.
    fn fingerprint(&self, name: &str, password: &str, hash: &str) -> Option<[u8; blake3::OUT_LEN]> {
        let mut hasher = blake3::Hasher::new_keyed(self.key.as_ref()?);
        for part in [name, hash, password] {
            hasher.update(&(part.len() as u64).to_be_bytes());
            hasher.update(part.as_bytes());
        }
        Some(*hasher.finalize().as_bytes())
    }

    fn lookup(&self, fingerprint: Option<[u8; blake3::OUT_LEN]>) -> Option<bool> {
        let results = self.results.lock();
        results.get(&fingerprint?).copied()
    }

    fn store(&self, fingerprint: Option<[u8; blake3::OUT_LEN]>, is_correct: bool) {
        let Some(fingerprint) = fingerprint else {
            return;
        };
        let mut results = self.results.lock();
        if results.len() >= CACHED_RESULTS_MAX {
            results.clear();
        }
        results.insert(fingerprint, is_correct);
    }
}

impl Default for PasswordService {
    fn default() -> Self {
        Self {
            hashing: Semaphore::new(CONCURRENT_HASHES_MAX),
            waiting: AtomicUsize::new(0),
            failures: Mutex::default(),
            cache: VerificationCache::default(),
        }
    }
}

/// A guard that counts one queued or running hash computation until it is dropped.
struct HashQueueSlot<'a> {
    queue_len: &'a AtomicUsize,
    position: usize,
}

impl<'a> HashQueueSlot<'a> {
    fn enter(queue_len: &'a AtomicUsize) -> Self {
        let position = queue_len.fetch_add(1, Ordering::AcqRel);
        Self {
            queue_len,
            position,
        }
    }
}

impl Drop for HashQueueSlot<'_> {
    fn drop(&mut self) {
        self.queue_len.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Returns the hasher that the OWASP Password Storage Cheat Sheet recommends: Argon2id with 19 MiB,
/// two passes and one lane.
fn argon2() -> Argon2<'static> {
    Argon2::new(Algorithm::Argon2id, Version::V0x13, Params::DEFAULT)
}

fn hash_with_salt(password: &str) -> Option<String> {
    let mut salt = [0; 16];
    getrandom::fill(&mut salt).ok()?;
    let salt = SaltString::encode_b64(&salt).ok()?;
    let hash = argon2().hash_password(password.as_bytes(), &salt).ok()?;
    Some(hash.to_string())
}

fn matches_hash(password: &str, hash: &str) -> bool {
    let hash = PasswordHash::new(hash);
    hash.is_ok_and(|hash| argon2().verify_password(password.as_bytes(), &hash).is_ok())
}

/// The hash that a password is verified against if the user does not exist or has no password, so
/// that the check takes the usual time.
static DUMMY_HASH: LazyLock<String> =
    LazyLock::new(|| hash_with_salt("nobody").unwrap_or_default());

fn failure_delay(failures: u32) -> Duration {
    let doubled = DELAY_FIRST.saturating_mul(1_u32 << failures.saturating_sub(1).min(10));
    doubled.min(DELAY_MAX)
}

impl PasswordService {
    /// Returns whether `text` is an Argon2id hash that costs no more than the hashes that nodes
    /// create.
    ///
    /// A hash with higher memory or time parameters would impose that cost on every login.
    pub(crate) fn is_acceptable_hash(text: &str) -> bool {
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
    pub(crate) async fn hash(&self, password: String) -> Result<String, ApiError> {
        if password.len() > PASSWORD_BYTES_MAX {
            let found = password.len();
            let reason = "INVALID_ARGUMENT";
            return Err(ApiError::too_large(
                reason,
                "password",
                found,
                PASSWORD_BYTES_MAX,
            ));
        }
        let hash = self.run_blocking(move || hash_with_salt(&password)).await?;
        hash.ok_or_else(ApiError::unexpected_response)
    }

    /// Verifies the password of the user `name` against the stored `hash`, and delays the response
    /// if it is wrong.
    ///
    /// Verification continues if the caller is cancelled. Otherwise a client could avoid the delay
    /// by disconnecting.
    pub(super) async fn verify(
        self: &Arc<Self>,
        name: String,
        from: IpAddr,
        password: String,
        hash: Option<String>,
    ) -> Result<(), ApiError> {
        let stored = hash.as_deref().unwrap_or_default();
        let fingerprint = self.cache.fingerprint(&name, &password, stored);
        match self.cache.lookup(fingerprint) {
            Some(true) => return Ok(()),
            Some(false) => {
                // Sleep without taking the lock, so that a program with an outdated password does
                // not delay other clients with the same user name and address.
                tokio::time::sleep(DELAY_CACHED).await;
                return Err(ApiError::login_failed());
            }
            None => {}
        }
        let this = Arc::clone(self);
        let task = tokio::spawn(async move {
            let failures = this.failure_count(name, from);
            let locked = tokio::time::timeout(LOCK_WAIT_MAX, failures.lock()).await;
            let mut failures = locked.map_err(|_elapsed| ApiError::too_many_logins())?;
            // If many connections log in concurrently, the first one verifies the password and the
            // others use its result.
            if this.cache.lookup(fingerprint) == Some(true) {
                return Ok(());
            }
            let started = tokio::time::Instant::now();
            let verification = this.run_blocking(move || {
                // Every login initializes the dummy, so the first unknown name takes no longer.
                let dummy = LazyLock::force(&DUMMY_HASH);
                matches_hash(&password, hash.as_ref().unwrap_or(dummy)) && hash.is_some()
            });
            let is_correct = verification.await?;
            this.cache.store(fingerprint, is_correct);
            if is_correct {
                *failures = 0;
                return Ok(());
            }
            *failures = failures.saturating_add(1);
            // The delay includes the hashing, because an imported hash may be cheaper than the dummy.
            tokio::time::sleep_until(started + failure_delay(*failures)).await;
            Err(ApiError::login_failed())
        });
        task.await
            .unwrap_or_else(|_join_error| Err(ApiError::draining()))
    }

    /// Runs CPU-intensive `work` on a blocking thread, so that it delays no other task. Fails if
    /// too much work is already queued.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let slot = HashQueueSlot::enter(&self.waiting);
        if slot.position >= WAITING_MAX {
            return Err(ApiError::too_many_logins());
        }
        let _permit = self.hashing.acquire().await;
        let joined = tokio::task::spawn_blocking(work).await;
        joined.map_err(|_join_error| ApiError::draining())
    }

    fn failure_count(&self, name: String, from: IpAddr) -> FailureCount {
        let mut counts = self.failures.lock();
        if counts.len() >= FAILURE_COUNTS_MAX {
            counts.retain(|_, failures| Arc::strong_count(failures) > 1);
        }
        Arc::clone(counts.entry((name, from)).or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const LOCAL_IP: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    async fn try_login(
        passwords: &Arc<PasswordService>,
        password: &str,
        hash: Option<&String>,
    ) -> bool {
        let hash = hash.cloned();
        let result = passwords
            .verify("alice".to_owned(), LOCAL_IP, password.to_owned(), hash)
            .await;
        if let Err(error) = &result {
            assert_eq!(error.reason(), "LOGIN_FAILED");
        }
        result.is_ok()
    }

    #[tokio::test]
    async fn correct_password_is_accepted_after_a_wrong_one() {
        let passwords = Arc::<PasswordService>::default();
        let hash = passwords.hash("secret".to_owned()).await.unwrap();
        assert!(!hash.contains("secret") && PasswordService::is_acceptable_hash(&hash));
        assert!(!try_login(&passwords, "wrong", Some(&hash)).await);
        assert!(try_login(&passwords, "secret", Some(&hash)).await);
    }

    #[tokio::test]
    async fn user_without_a_password_gets_the_wrong_password_error() {
        let passwords = Arc::<PasswordService>::default();
        assert!(!try_login(&passwords, "nobody", None).await);
        assert!(!try_login(&passwords, "", None).await);
    }

    #[tokio::test]
    async fn correct_password_is_cached_until_it_changes() {
        let passwords = Arc::<PasswordService>::default();
        let [old, new] = ["old", "new"].map(str::to_owned);
        let old_hash = passwords.hash(old).await.unwrap();
        let new_hash = passwords.hash(new).await.unwrap();
        assert!(try_login(&passwords, "old", Some(&old_hash)).await);
        // Fill the queue, so that the login can succeed only if it needs no hashing.
        passwords.waiting.store(WAITING_MAX, Ordering::Release);
        assert!(try_login(&passwords, "old", Some(&old_hash)).await);
        passwords.waiting.store(0, Ordering::Release);
        assert!(!try_login(&passwords, "old", Some(&new_hash)).await);
    }

    /// The clock is paused, so it advances only by the delays.
    #[tokio::test(start_paused = true)]
    async fn delays_do_not_reveal_whether_the_user_exists() {
        let passwords = Arc::<PasswordService>::default();
        let hash = passwords.hash("secret".to_owned()).await.unwrap();
        let delays = async |name: &str, hash: Option<&String>| {
            let mut delays = Vec::new();
            for guess in ["a", "a", "b", "a", "c"] {
                let started = tokio::time::Instant::now();
                let login =
                    passwords.verify(name.to_owned(), LOCAL_IP, guess.to_owned(), hash.cloned());
                assert!(login.await.is_err());
                delays.push(started.elapsed());
            }
            delays
        };

        let known = delays("alice", Some(&hash)).await;
        assert_eq!(known[..2], [DELAY_FIRST, DELAY_CACHED]);
        assert_eq!(delays("bob", None).await, known);
        assert_eq!(delays("carol", None).await, known);
    }

    #[test]
    fn delay_doubles_with_each_wrong_password_up_to_the_maximum() {
        assert_eq!(failure_delay(1), DELAY_FIRST);
        assert_eq!(failure_delay(3), DELAY_FIRST * 4);
        assert_eq!(failure_delay(u32::MAX), DELAY_MAX);
    }

    #[tokio::test]
    async fn oversized_password_is_rejected_without_hashing() {
        let long = "x".repeat(PASSWORD_BYTES_MAX + 1);
        let error = PasswordService::default().hash(long).await.unwrap_err();
        assert_eq!(error.reason(), "INVALID_ARGUMENT");
    }
}
