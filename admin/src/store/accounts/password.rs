//! Password hashing with Argon2id, on blocking threads and a bounded number at a time.

use std::fmt;

use argon2::Argon2;
use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher as _, PasswordVerifier as _};
use tokio::sync::Semaphore;
use unicode_normalization::UnicodeNormalization as _;

use crate::database::AdminStoreError;
use crate::model::ActionError;

const MIN_CHARS: usize = 8;
const MAX_CHARS: usize = 256;
/// A hash takes 19 MiB and a core. Further requests wait in order; the console's connection limit bounds them.
static HASHING: Semaphore = Semaphore::const_new(2);

/// A password's hash as a PHC string.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct HashedPassword(pub(super) String);

impl fmt::Debug for HashedPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

impl HashedPassword {
    /// Checks the length of a new password, and hashes it.
    pub(crate) async fn new(password: &str) -> Result<Self, ActionError> {
        if !(MIN_CHARS..=MAX_CHARS).contains(&password.chars().count()) || password.contains(['\r', '\n']) {
            let why = format!("a password is one line of {MIN_CHARS} to {MAX_CHARS} characters");
            return Err(ActionError::Invalid(why));
        }
        let password = normalize(password);
        let hash =
            run(move || Argon2::default().hash_password(password.as_bytes()).map(|hash| hash.to_string()));
        Ok(HashedPassword(hash.await?.map_err(|error| AdminStoreError::Hash(error.to_string()))?))
    }

    /// Whether `password` is that of `hash`. Without a hash it takes as long, so that the time does not reveal
    /// whether a user exists.
    pub(crate) async fn verify(hash: Option<&Self>, password: &str) -> Result<bool, AdminStoreError> {
        let (hash, password) = (hash.cloned(), normalize(password));
        run(move || match hash.and_then(|hash| PasswordHash::new(&hash.0).ok()) {
            Some(hash) => Argon2::default().verify_password(password.as_bytes(), &hash).is_ok(),
            None => {
                let _ = std::hint::black_box(Argon2::default().hash_password(password.as_bytes()));
                false
            }
        })
        .await
    }

    /// The value of the cookie that marks a browser in which this password was entered before. It is derived
    /// from the salted hash, so it reveals nothing about the password and ends with it.
    pub(crate) fn browser_mark(&self) -> String {
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, self.0.as_bytes());
        data_encoding::HEXLOWER.encode(ring::hmac::sign(&key, b"known browser").as_ref())
    }
}

/// Keyboards and files encode `ü` as one character or as two.
fn normalize(password: &str) -> String {
    password.nfc().collect()
}

async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, AdminStoreError> {
    // The thread holds the permit, because it keeps working if the client disconnects.
    let permit = HASHING.acquire().await;
    let done = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    done.await.map_err(|error| AdminStoreError::Hash(error.to_string()))
}
