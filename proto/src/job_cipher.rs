//! Public-key encryption of a job's settings while the job waits in the Web Admin's database.
//!
//! The scheme is HPKE (RFC 9180) in base mode with X25519, HKDF-SHA256 and ChaCha20-Poly1305. A ciphertext is
//! the encapsulated key followed by the encrypted text. It is bound to the job's id, so it cannot be replayed
//! as another job.

use hpke::aead::ChaCha20Poly1305;
use hpke::kdf::HkdfSha256;
use hpke::kem::X25519HkdfSha256 as Dhkem;
use hpke::{Deserializable as _, Kem, OpModeR, OpModeS, Serializable as _};

const INFO: &[u8] = b"quire job settings 1";
const ENCAPSULATED_KEY_BYTES: usize = 32;

/// The public key of the key pair that is derived from a secret `seed`.
pub fn public_key(seed: &[u8]) -> Vec<u8> {
    Dhkem::derive_keypair(seed).1.to_bytes().to_vec()
}

/// Encrypts the settings of a job. `None` if `public_key` is not a valid key.
pub fn encrypt(public_key: &[u8], job: &str, text: &str) -> Option<Vec<u8>> {
    let recipient = <Dhkem as Kem>::PublicKey::from_bytes(public_key).ok()?;
    let (key, body) = hpke::single_shot_seal::<ChaCha20Poly1305, HkdfSha256, Dhkem>(
        &OpModeS::Base,
        &recipient,
        INFO,
        text.as_bytes(),
        job.as_bytes(),
    )
    .ok()?;
    Some([key.to_bytes().as_slice(), &body].concat())
}

/// Decrypts the output of [`encrypt`]. `None` if it is damaged, or was made for another key or job.
pub fn decrypt(seed: &[u8], job: &str, ciphertext: &[u8]) -> Option<String> {
    let (key, body) = ciphertext.split_at_checked(ENCAPSULATED_KEY_BYTES)?;
    let key = <Dhkem as Kem>::EncappedKey::from_bytes(key).ok()?;

    let text = hpke::single_shot_open::<ChaCha20Poly1305, HkdfSha256, Dhkem>(
        &OpModeR::Base,
        &Dhkem::derive_keypair(seed).0,
        &key,
        INFO,
        body,
        job.as_bytes(),
    );
    String::from_utf8(text.ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encrypted_job_settings_decrypt_only_with_the_right_key_and_job_id() {
        let sealed = encrypt(&public_key(&[1; 32]), "job", "community = 'x'").unwrap();
        assert_eq!(decrypt(&[1; 32], "job", &sealed).as_deref(), Some("community = 'x'"));
        assert_eq!(decrypt(&[2; 32], "job", &sealed), None);
        assert_eq!(decrypt(&[1; 32], "other", &sealed), None);
        assert_eq!(decrypt(&[1; 32], "job", &sealed[..20]), None);
        assert_eq!(encrypt(b"short", "job", ""), None);
    }
}
