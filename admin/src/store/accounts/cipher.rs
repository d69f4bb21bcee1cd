//! Authenticated encryption of TOTP secrets, the OpenID client secret, and the cookie of a login in progress.
//!
//! The key is derived from `ca.pem`, which is outside the database, in every backup, and the same on all servers. It is
//! symmetric, because the server must also know that it wrote the cookie itself.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::authority::AdminCa;
use crate::clock;
use crate::data_dir::CA_FILE;
use crate::database::AdminStoreError;
use crate::model::ActionError;
use crate::store::AdminStore;

pub struct AccountCipher(LessSafeKey);

fn no_key() -> ActionError {
    ActionError::conflict(format!("this needs the server's {CA_FILE}: give its directory as --data-dir"))
}

impl AccountCipher {
    pub fn of(store: &AdminStore) -> Result<Self, ActionError> {
        // `AdminCa::open` would create a missing file.
        if !store.dir.join(CA_FILE).exists() {
            return Err(no_key());
        }

        let authority = AdminCa::open(&store.dir, clock::now()).map_err(|_| no_key())?;
        let secret = authority.derive_secret("quire account key");
        let key = UnboundKey::new(&CHACHA20_POLY1305, &secret).map_err(|_| no_key())?;
        Ok(AccountCipher(LessSafeKey::new(key)))
    }

    /// The result can be decrypted only with the same `context`.
    pub fn encrypt(&self, context: &str, clear: &[u8]) -> Result<Vec<u8>, ActionError> {
        let mut nonce = [0; NONCE_LEN];
        getrandom::fill(&mut nonce).map_err(AdminStoreError::Random)?;

        let mut content = clear.to_vec();
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(context), &mut content)
            .map_err(|_| ActionError::invalid("the secret is too long"))?;
        Ok([&nonce[..], &content].concat())
    }

    pub fn decrypt(&self, context: &str, encrypted: &[u8]) -> Option<Vec<u8>> {
        let (nonce, content) = encrypted.split_first_chunk::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let mut content = content.to_vec();

        Some(self.0.open_in_place(nonce, Aad::from(context), &mut content).ok()?.to_vec())
    }
}
