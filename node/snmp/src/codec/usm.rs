//! User-based security model (RFC 3414; AES: RFC 3826; SHA-2: RFC 7860): keys, digests and ciphers.
//!
//! All functions are pure, with no clock and no randomness. No key appears in `Debug` output.
//!
//! `snmp2::v3` is not used, though the cryptographic primitives come from the same crates. A caller cannot
//! guard against any of these defects:
//!
//! - It takes engine boots and time from messages before their digest is checked, and from messages without
//!   one. A single forged datagram silences an engine for good.
//! - It zeroes the digest through a pointer made from a shared slice.
//! - It rejects a msgMaxSize above 65,507 and an engineBoots of 0.
//! - It sends the last received engine time instead of the current one, and so fails once after 150 s of
//!   idling.
//! - It hides which Report was received.
//! - It hashes a megabyte for each password and engine.
//! - It prints passwords in `Debug`.

use aes::{Aes128, Aes192, Aes256};
use cbc::cipher::{BlockCipherEncrypt, BlockModeDecrypt, BlockModeEncrypt, Iv, Key, KeyInit, KeyIvInit};
use des::Des;
use hmac::{Hmac, Mac};
use md5::{Digest, Md5};
use sha1::Sha1;
use sha2::{Sha224, Sha256, Sha384, Sha512};
use zeroize::Zeroizing;

use crate::credential::{AuthProtocol, KeyExtension, PrivProtocol, UsmUser};

/// A user's master key Ku (RFC 3414 section 2.6): a password hashed, not yet bound to an engine.
#[derive(Clone)]
pub(crate) struct MasterKey(Zeroizing<Vec<u8>>);

/// How much of a repeated password is hashed (RFC 3414 appendix A.2).
const PASSWORD_HASH_BYTES: usize = 1 << 20;

/// msgAuthoritativeEngineID is 5 to 32 octets (RFC 3411 section 5), but some devices send others.
pub(crate) const MAX_ENGINE_ID_BYTES: usize = 64;

/// Seconds that a message may be older than the engine's time (RFC 3414 section 2.2.3).
pub(crate) const TIME_WINDOW: u32 = 150;

/// Runs `$body` with `$hash` naming the digest of `$protocol`.
macro_rules! with_hash {
    ($protocol:expr, $hash:ident => $body:expr) => {
        match $protocol {
            AuthProtocol::Md5 => {
                type $hash = Md5;
                $body
            }
            AuthProtocol::Sha1 => {
                type $hash = Sha1;
                $body
            }
            AuthProtocol::Sha224 => {
                type $hash = Sha224;
                $body
            }
            AuthProtocol::Sha256 => {
                type $hash = Sha256;
                $body
            }
            AuthProtocol::Sha384 => {
                type $hash = Sha384;
                $body
            }
            AuthProtocol::Sha512 => {
                type $hash = Sha512;
                $body
            }
        }
    };
}

/// Octets of msgAuthenticationParameters (RFC 3414 sections 6.1 and 7.1, RFC 7860 section 4).
fn digest_len(protocol: AuthProtocol) -> usize {
    match protocol {
        AuthProtocol::Md5 | AuthProtocol::Sha1 => 12,
        AuthProtocol::Sha224 => 16,
        AuthProtocol::Sha256 => 24,
        AuthProtocol::Sha384 => 32,
        AuthProtocol::Sha512 => 48,
    }
}

/// Octets of the localized key that are used; DES takes 8 for the key and 8 for the pre-IV.
fn key_len(cipher: PrivProtocol) -> usize {
    match cipher {
        PrivProtocol::Des | PrivProtocol::Aes128 => 16,
        PrivProtocol::Aes192 => 24,
        PrivProtocol::Aes256 => 32,
    }
}

/// Derives Ku from a password (RFC 3414 appendix A.2.1). An empty password, which `Credential` refuses, hashes
/// nothing.
pub(crate) fn master_key(protocol: AuthProtocol, password: &[u8]) -> MasterKey {
    // A buffer that holds whole repetitions, so that the digest is fed in large pieces.
    let repeated = Zeroizing::new(password.repeat(4096_usize.div_ceil(password.len().max(1))));

    MasterKey(Zeroizing::new(with_hash!(protocol, H => {
        let mut hash = H::new();
        let mut left = if repeated.is_empty() { 0 } else { PASSWORD_HASH_BYTES };
        while left > 0 {
            let piece = left.min(repeated.len());
            hash.update(&repeated[..piece]);
            left -= piece;
        }
        hash.finalize().to_vec()
    })))
}

/// Kul = H(Ku, engineID, Ku) (RFC 3414 section 2.6).
fn localize(protocol: AuthProtocol, master: &[u8], engine_id: &[u8]) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(with_hash!(protocol, H => {
        H::new().chain_update(master).chain_update(engine_id).chain_update(master).finalize().to_vec()
    }))
}

/// Lengthens a localized privacy key to the length that the cipher needs.
fn extend(
    key: &mut Zeroizing<Vec<u8>>,
    wanted: usize,
    protocol: AuthProtocol,
    extension: KeyExtension,
    engine_id: &[u8],
) {
    let mut last = key.clone();

    while key.len() < wanted {
        last = match extension {
            KeyExtension::Blumenthal => {
                Zeroizing::new(with_hash!(protocol, H => H::digest(key.as_slice()).to_vec()))
            }
            KeyExtension::Reeder => localize(protocol, &master_key(protocol, &last).0, engine_id),
        };
        key.extend_from_slice(&last);
    }

    key.truncate(wanted);
}

/// How the user's privacy key is lengthened; `None` where it is long enough.
pub(crate) fn key_extension(user: &UsmUser) -> Option<KeyExtension> {
    let (cipher, extension, master) = user.privacy()?;
    // Localizing changes no length: both keys are digests.
    (master.0.len() < key_len(*cipher)).then_some(*extension)
}

/// A user's keys for one engine.
pub(crate) struct LocalizedKeys {
    auth: Option<(AuthProtocol, Zeroizing<Vec<u8>>)>,
    privacy: Option<(PrivProtocol, Zeroizing<Vec<u8>>)>,
}

impl LocalizedKeys {
    /// Binds the user's master keys to an engine. This takes microseconds, or milliseconds with the Reeder extension.
    pub(crate) fn localized(user: &UsmUser, engine_id: &[u8]) -> LocalizedKeys {
        let auth =
            user.auth().map(|(protocol, master)| (*protocol, localize(*protocol, &master.0, engine_id)));
        let privacy = match (user.privacy(), user.auth()) {
            (Some((cipher, extension, master)), Some((protocol, _))) => {
                let mut key = localize(*protocol, &master.0, engine_id);
                extend(&mut key, key_len(*cipher), *protocol, *extension, engine_id);
                Some((*cipher, key))
            }
            _ => None,
        };

        LocalizedKeys { auth, privacy }
    }

    /// Length of msgAuthenticationParameters; 0 without authentication.
    pub(crate) fn digest_len(&self) -> usize {
        self.auth.as_ref().map_or(0, |(protocol, _)| digest_len(*protocol))
    }

    /// Fills in the digest of a whole message. The digest, at offset `digest_at`, must still be zeroes.
    pub(crate) fn sign(&self, message: &mut [u8], digest_at: usize) {
        if let Some((protocol, key)) = &self.auth {
            let len = digest_len(*protocol);
            let mac = hmac(*protocol, key, &[message]);
            message[digest_at..digest_at + len].copy_from_slice(&mac[..len]);
        }
    }

    /// True if `digest`, found at offset `digest_at`, is the digest of the message (RFC 3414 section 6.3.2). The
    /// message is neither copied nor changed: zeroes are hashed in place of the digest.
    pub(crate) fn verify(&self, message: &[u8], digest_at: usize, digest: &[u8]) -> bool {
        let Some((protocol, key)) = &self.auth else { return false };
        let len = digest_len(*protocol);
        if digest.len() != len || digest_at + len > message.len() {
            return false;
        }

        let zeroes = [0; 48];
        let mac = hmac(*protocol, key, &[&message[..digest_at], &zeroes[..len], &message[digest_at + len..]]);
        // Compares every byte, so that timing does not reveal how many are right.
        mac[..len].iter().zip(digest).fold(0, |differ, (a, b)| differ | (a ^ b)) == 0
    }

    /// True when requests are to be encrypted.
    pub(crate) fn has_privacy(&self) -> bool {
        self.privacy.is_some()
    }

    /// Encrypts a scopedPDU in place (DES pads it), and returns msgPrivacyParameters. `salt` must not repeat.
    pub(crate) fn encrypt(&self, boots: u32, time: u32, salt: u64, data: &mut Vec<u8>) -> [u8; 8] {
        let Some((cipher, key)) = &self.privacy else { return [0; 8] };
        let params = match cipher {
            // RFC 3414 §8.1.1.1: boots, then a local integer.
            PrivProtocol::Des => (u64::from(boots) << 32 | salt & 0xffff_ffff).to_be_bytes(),
            PrivProtocol::Aes128 | PrivProtocol::Aes192 | PrivProtocol::Aes256 => salt.to_be_bytes(),
        };

        match cipher {
            PrivProtocol::Des => {
                data.resize(data.len().next_multiple_of(8), 0);
                let mut cbc: cbc::Encryptor<Des> = des_mode(key, params);
                for block in data.as_chunks_mut::<8>().0 {
                    cbc.encrypt_block(block.into());
                }
            }
            PrivProtocol::Aes128 => aes_encrypt::<Aes128>(key, &aes_iv(boots, time, params), data),
            PrivProtocol::Aes192 => aes_encrypt::<Aes192>(key, &aes_iv(boots, time, params), data),
            PrivProtocol::Aes256 => aes_encrypt::<Aes256>(key, &aes_iv(boots, time, params), data),
        }
        params
    }

    /// Decrypts an encryptedPDU in place; `false` if the length of `params` or `data` is impossible. A wrong key shows
    /// only when the result is parsed.
    pub(crate) fn decrypt(&self, boots: u32, time: u32, params: &[u8], data: &mut [u8]) -> bool {
        let Some((cipher, key)) = &self.privacy else { return false };
        let Ok(params) = <[u8; 8]>::try_from(params) else { return false };

        match cipher {
            PrivProtocol::Des => {
                if data.is_empty() || !data.len().is_multiple_of(8) {
                    return false;
                }
                let mut cbc: cbc::Decryptor<Des> = des_mode(key, params);
                for block in data.as_chunks_mut::<8>().0 {
                    cbc.decrypt_block(block.into());
                }
            }
            PrivProtocol::Aes128 => aes_decrypt::<Aes128>(key, &aes_iv(boots, time, params), data),
            PrivProtocol::Aes192 => aes_decrypt::<Aes192>(key, &aes_iv(boots, time, params), data),
            PrivProtocol::Aes256 => aes_decrypt::<Aes256>(key, &aes_iv(boots, time, params), data),
        }
        true
    }
}

/// The full HMAC, in the first bytes of the result.
fn hmac(protocol: AuthProtocol, key: &[u8], pieces: &[&[u8]]) -> [u8; 64] {
    let mut out = [0; 64];
    with_hash!(protocol, H => {
        // HMAC accepts a key of any length, so this never fails.
        if let Ok(mut mac) = Hmac::<H>::new_from_slice(key) {
            for piece in pieces {
                mac.update(piece);
            }
            let mac = mac.finalize().into_bytes();
            out[..mac.len()].copy_from_slice(&mac);
        }
    });
    out
}

/// RFC 3414 section 8.1.1.1: the first 8 octets are the key, and the last 8, XORed with the salt, are the IV.
fn des_mode<M: KeyIvInit>(key: &[u8], salt: [u8; 8]) -> M {
    let des_key = Key::<M>::from_fn(|index| key[index]);
    let iv = Iv::<M>::from_fn(|index| key[8 + index] ^ salt[index]);
    M::new(&des_key, &iv)
}

/// RFC 3826 section 3.1.2.1: boots, time, salt.
fn aes_iv(boots: u32, time: u32, salt: [u8; 8]) -> [u8; 16] {
    let mut iv = [0; 16];
    iv[..4].copy_from_slice(&boots.to_be_bytes());
    iv[4..8].copy_from_slice(&time.to_be_bytes());
    iv[8..].copy_from_slice(&salt);
    iv
}

fn aes_encrypt<C: BlockCipherEncrypt + KeyInit>(key: &[u8], iv: &[u8; 16], data: &mut [u8]) {
    if let Ok(cfb) = cfb_mode::Encryptor::<C>::new_from_slices(key, iv) {
        cfb.encrypt(data);
    }
}

fn aes_decrypt<C: BlockCipherEncrypt + KeyInit>(key: &[u8], iv: &[u8; 16], data: &mut [u8]) {
    if let Ok(cfb) = cfb_mode::Decryptor::<C>::new_from_slices(key, iv) {
        cfb.decrypt(data);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::credential::{Credential, UsmConfig};

    fn hex(text: &str) -> Vec<u8> {
        data_encoding::HEXLOWER_PERMISSIVE.decode(text.replace(' ', "").as_bytes()).unwrap()
    }

    /// The engineID of RFC 3414 appendix A.3.
    const ENGINE: [u8; 12] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2];

    #[test]
    fn password_to_key_matches_rfc_3414_vectors() {
        for (protocol, ku, kul) in [
            (AuthProtocol::Md5, "9faf3283884e92834ebc9847d8edd963", "526f5eed9fcce26f8964c2930787d82b"),
            (
                AuthProtocol::Sha1,
                "9fb5cc0381497b3793528939ff788d5d79145211",
                "6695febc9288e36282235fc7151f128497b38f3f",
            ),
        ] {
            let master = master_key(protocol, b"maplesyrup");
            assert_eq!(*master.0, hex(ku));
            assert_eq!(*localize(protocol, &master.0, &ENGINE), hex(kul));
        }
    }

    #[test]
    fn reeder_key_extension_matches_draft_vectors() {
        // draft-reeder-snmpv3-usm-3desede-00 appendix B: MD5 and SHA-1, "maplesyrup", the same engine.
        for (protocol, extended) in [
            (AuthProtocol::Md5, "526f5eed9fcce26f8964c2930787d82b 79eff44a90650ee0a3a40abfac5acc12"),
            (AuthProtocol::Sha1, "6695febc9288e36282235fc7151f128497b38f3f 9b8b6d78936ba6e7d19dfd9c"),
        ] {
            let mut key = localize(protocol, &master_key(protocol, b"maplesyrup").0, &ENGINE);
            extend(&mut key, 32, protocol, KeyExtension::Reeder, &ENGINE);
            assert_eq!(*key, hex(extended));
        }
    }

    #[test]
    fn hmac_matches_rfc_4231_vectors() {
        // Test case 2, on which RFC 7860 relies: key "Jefe", data "what do ya want for nothing?".
        for (protocol, mac) in [
            (AuthProtocol::Md5, "750c783e6ab0b503eaa86e310a5db738"),
            (AuthProtocol::Sha1, "effcdf6ae5eb2fa2d27416d5f184df9c259a7c79"),
            (AuthProtocol::Sha224, "a30e01098bc6dbbf45690f3a7e9e6d0f8bbea2a39e6148008fd05e44"),
            (AuthProtocol::Sha256, "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"),
            (
                AuthProtocol::Sha384,
                "af45d2e376484031617f78d2b58a6b1b9c7ef464f5a01b47e42ec3736322445e8e2240ca5e69e2c78b3239ecfab21649",
            ),
            (
                AuthProtocol::Sha512,
                "164b7a7bfcf819e2e395fbe73b56e0a387bd64222e831fd610270cd7ea2505549758bf75c05a994a6d034f65f8f0e6fd\
                 caeab1a34d4a6b4b636e070a38bce737",
            ),
        ] {
            let expected = hex(mac);
            let got = hmac(protocol, b"Jefe", &[b"what do ya want ", b"for nothing?"]);
            assert_eq!(&got[..expected.len()], &expected[..], "{protocol:?}");
        }
    }

    #[test]
    fn aes_cfb_matches_nist_vectors() {
        // F.3.13, F.3.15 and F.3.17: CFB128 under 128, 192 and 256 bits, one IV, one first block.
        let iv: [u8; 16] = hex("000102030405060708090a0b0c0d0e0f").try_into().unwrap();
        let plain = hex("6bc1bee22e409f96e93d7e117393172a");
        let check = |key: &str, cipher: &str, run: fn(&[u8], &[u8; 16], &mut [u8])| {
            let mut data = plain.clone();
            run(&hex(key), &iv, &mut data);
            assert_eq!(data, hex(cipher));
        };

        check("2b7e151628aed2a6abf7158809cf4f3c", "3b3fd92eb72dad20333449f8e83cfb4a", aes_encrypt::<Aes128>);
        let key = "8e73b0f7da0e6452c810f32b809079e562f8ead2522c6b7b";
        check(key, "cdc80d6fddf18cab34c25909c99a4174", aes_encrypt::<Aes192>);
        let key = "603deb1015ca71be2b73aef0857d77811f352c073b6108d72d9810a30914dff4";
        check(key, "dc7e84bfda79164b7ecd8486985d3860", aes_encrypt::<Aes256>);
    }

    fn keys(auth: AuthProtocol, cipher: PrivProtocol, extension: KeyExtension) -> LocalizedKeys {
        let config = UsmConfig {
            user: "u",
            auth: Some((auth, "maplesyrup")),
            privacy: Some((cipher, "pancakes and more")),
            extension,
            context: "",
        };
        let Credential::V3(user) = Credential::v3(config).unwrap() else { unreachable!() };
        LocalizedKeys::localized(&user, &ENGINE)
    }

    #[test]
    fn every_snmpv3_auth_and_cipher_pair_round_trips_and_detects_tampering() {
        use {AuthProtocol as A, KeyExtension as E, PrivProtocol as P};
        for auth in [A::Md5, A::Sha1, A::Sha224, A::Sha256, A::Sha384, A::Sha512] {
            for cipher in [P::Des, P::Aes128, P::Aes192, P::Aes256] {
                for extension in [E::Blumenthal, E::Reeder] {
                    let keys = keys(auth, cipher, extension);
                    let plain = b"a scoped PDU of odd length".to_vec();
                    let mut data = plain.clone();
                    let params = keys.encrypt(7, 1000, 0x0123_4567_89ab_cdef, &mut data);
                    assert_ne!(data[..plain.len()], plain);
                    assert!(keys.decrypt(7, 1000, &params, &mut data));
                    assert_eq!(data[..plain.len()], plain, "{auth:?} {cipher:?} {extension:?}");

                    let mut message = vec![1; 100];
                    message[20..20 + digest_len(auth)].fill(0);
                    keys.sign(&mut message, 20);
                    let digest = message[20..20 + digest_len(auth)].to_vec();
                    assert!(keys.verify(&message, 20, &digest));
                    message[99] ^= 1;
                    assert!(!keys.verify(&message, 20, &digest), "{auth:?}");
                    assert!(!keys.verify(&message, 20, &digest[1..]));
                    assert!(!keys.verify(&message, 90, &digest), "beyond the end");
                }
            }
        }
    }

    #[test]
    fn des_input_of_impossible_length_is_refused() {
        let keys = keys(AuthProtocol::Md5, PrivProtocol::Des, KeyExtension::Blumenthal);
        assert!(!keys.decrypt(1, 1, &[0; 8], &mut [0; 7]));
        assert!(!keys.decrypt(1, 1, &[0; 7], &mut [0; 8]));
        assert!(!keys.decrypt(1, 1, &[0; 8], &mut []));
    }
}
