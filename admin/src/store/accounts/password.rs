//! Password hashing with Argon2id, on blocking threads and a bounded number at a time.

use std::fmt;

use argon2::password_hash::phc::{Output, ParamsString, PasswordHash, Salt};
use argon2::{Algorithm, Argon2, Block, Params, Version};
use tokio::sync::Semaphore;
use unicode_normalization::UnicodeNormalization as _;

use crate::database::AdminStoreError;
use crate::model::ActionError;

const MIN_CHARS: usize = 8;
const MAX_CHARS: usize = 256;
/// Limits concurrent hashes, each of which takes 19 MiB and a core. Further requests wait in order; the login page
/// limits their number.
static HASHING: Semaphore = Semaphore::const_new(2);
/// The capacity that a hash reserves, in blocks of 1 KiB. glibc returns allocations above 32 MiB to the system. Smaller ones
/// stay in the arena of each thread, where a flood of logins leaves hundreds of megabytes. Untouched pages take no memory.
const RESERVED_BLOCKS: usize = 33 << 10;
const SALT_BYTES: usize = 16;

/// A password's hash as a PHC string.
#[derive(Clone, PartialEq, Eq)]
pub struct HashedPassword(pub(super) String);

impl fmt::Debug for HashedPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

impl HashedPassword {
    /// Checks the length of a new password, and hashes it.
    pub async fn new(password: &str) -> Result<Self, ActionError> {
        if !(MIN_CHARS..=MAX_CHARS).contains(&password.chars().count()) || password.contains(['\r', '\n']) {
            let why = format!("a password is one line of {MIN_CHARS} to {MAX_CHARS} characters");
            return Err(ActionError::invalid_field("password", why));
        }

        let password = normalize(password);
        let mut salt = [0; SALT_BYTES];
        getrandom::fill(&mut salt).map_err(AdminStoreError::Random)?;

        let hash = run_blocking(move || hash_password(&password, &salt, Params::default())).await?;
        Ok(HashedPassword(hash.map_err(|error| AdminStoreError::Hash(error.to_string()))?.to_string()))
    }

    /// Whether `password` matches `hash`. Without a hash it takes just as long, so that the timing does not reveal
    /// whether a user exists.
    pub async fn verify(hash: Option<&Self>, password: &str) -> Result<bool, AdminStoreError> {
        let hash = hash.cloned();
        let password = normalize(password);

        run_blocking(move || {
            let stored = hash.and_then(|hash| PasswordHash::new(&hash.0).ok());
            let params = stored.as_ref().and_then(|stored| Params::try_from(stored).ok()).unwrap_or_default();
            let salt = stored.as_ref().and_then(|stored| stored.salt.as_deref()).unwrap_or(&[0; SALT_BYTES]);

            let computed = std::hint::black_box(hash_password(&password, salt, params));
            // `Output` compares in constant time.
            computed.is_ok_and(|computed| stored.is_some_and(|stored| stored.hash == computed.hash))
        })
        .await
    }

    /// The value of the cookie that marks a browser in which this password was entered before. It is derived from the
    /// salted hash, so it reveals nothing about the password and becomes invalid when the password changes.
    pub fn browser_mark(&self) -> String {
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, self.0.as_bytes());
        data_encoding::HEXLOWER.encode(ring::hmac::sign(&key, b"known browser").as_ref())
    }
}

fn hash_password(password: &str, salt: &[u8], params: Params) -> argon2::password_hash::Result<PasswordHash> {
    let algorithm = Algorithm::Argon2id;
    let version = Version::V0x13;
    let encoded_params = ParamsString::try_from(&params)?;

    let mut memory = Vec::with_capacity(RESERVED_BLOCKS);
    memory.resize(params.block_count(), Block::default());
    let mut output = [0; Params::DEFAULT_OUTPUT_LEN];
    Argon2::new(algorithm, version, params).hash_password_into_with_memory(
        password.as_bytes(),
        salt,
        &mut output,
        memory,
    )?;

    Ok(PasswordHash {
        algorithm: algorithm.ident(),
        version: Some(version.into()),
        params: encoded_params,
        salt: Some(Salt::new(salt)?),
        hash: Some(Output::new(&output)?),
    })
}

/// Converts to NFC, because keyboards and files encode `ü` as one character or as two.
fn normalize(password: &str) -> String {
    password.nfc().collect()
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, AdminStoreError> {
    // The thread holds the permit, because it keeps working if the client disconnects.
    let permit = HASHING.acquire().await;
    let task = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    task.await.map_err(|error| AdminStoreError::Hash(error.to_string()))
}
