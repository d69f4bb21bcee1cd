//! Conversion of the settings' credentials into those of the SNMP engine, with their numbers in the tables.
//!
//! Rows name a credential by its number (`Meta.credentials`). A number reveals nothing about the credential,
//! stays while the credential is unchanged and is never reused, so other changes of the settings cost no
//! device its proven user.

use std::sync::Arc;

use quire_coordinator::settings::{self, Settings, SnmpCredential, V3User};
use quire_proto::store::Meta;

use crate::snmp::{self, Credential, UsmConfig};

/// Returns the credentials in the order in which they are tried: all v2c, then v1, then v3.
pub(super) fn from_settings(settings: &Settings) -> Vec<Arc<Credential>> {
    numbered(settings, &Meta::default()).0
}

/// The same, with the number of each.
pub(super) fn numbered(settings: &Settings, meta: &Meta) -> (Vec<Arc<Credential>>, Vec<u32>) {
    let rank = |credential: &SnmpCredential| match credential {
        SnmpCredential::V2c(_) => 0,
        SnmpCredential::V1(_) => 1,
        SnmpCredential::V3(_) => 2,
    };
    let numbers = settings::credential_numbers(meta, settings).into_iter().chain(std::iter::repeat(0));
    let mut configured: Vec<(&SnmpCredential, u32)> = settings.snmp.iter().zip(numbers).collect();
    configured.sort_by_key(|(credential, _)| rank(credential));
    configured
        .into_iter()
        .filter_map(|(credential, number)| match convert(credential) {
            Ok(credential) => Some((Arc::new(credential), number)),
            Err(error) => {
                // Settings are checked before they are committed, so a newer version wrote these.
                tracing::warn!(%error, "a credential of the settings is left out");
                None
            }
        })
        .collect()
}

/// Caches the credentials of the current settings: deriving a key from an SNMPv3 password takes milliseconds.
#[derive(Default)]
pub(super) struct CredentialCache(Option<(Arc<Settings>, Vec<Arc<Credential>>)>);

impl CredentialCache {
    /// Returns the result of [`from_settings`], cached.
    pub(super) fn get(&mut self, settings: &Arc<Settings>) -> Vec<Arc<Credential>> {
        if let Some((_, made)) = self.0.as_ref().filter(|(known, _)| Arc::ptr_eq(known, settings)) {
            return made.clone();
        }
        let made = from_settings(settings);
        self.0 = Some((settings.clone(), made.clone()));
        made
    }
}

fn convert(credential: &SnmpCredential) -> Result<Credential, snmp::BadCredential> {
    match credential {
        SnmpCredential::V1(community) => Credential::v1(community.expose()),
        SnmpCredential::V2c(community) => Credential::v2c(community.expose()),
        SnmpCredential::V3(user) => v3(user),
    }
}

fn v3(user: &V3User) -> Result<Credential, snmp::BadCredential> {
    Credential::v3(UsmConfig {
        user: &user.user,
        auth: user.auth.as_ref().map(|(protocol, pass)| (*protocol, pass.expose())),
        privacy: user.privacy.as_ref().map(|(protocol, pass)| (*protocol, pass.expose())),
        extension: user.extension,
        context: &user.context,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_asks_in_its_context() {
        let text = "[[snmp]]\nversion = \"3\"\nuser = \"meter\"\ncontext = \"MFP\"\npermission = \"ours\"\n";
        let made = from_settings(&Settings::parse(text).unwrap());
        assert!(matches!(&*made[0], Credential::V3(user) if user.context() == "MFP"));
    }

    #[test]
    fn credentials_are_made_once_for_the_settings_in_force() {
        let settings = |community: &str| {
            let text = format!("[[snmp]]\nversion = \"2c\"\ncommunity = \"{community}\"\n");
            Arc::new(Settings::parse(&text).unwrap())
        };
        let (mut made, old, new) = (CredentialCache::default(), settings("a"), settings("b"));
        let first = made.get(&old);
        assert!(Arc::ptr_eq(&first[0], &made.get(&old)[0]));
        assert!(matches!(&*made.get(&new)[0], Credential::V2c(community) if community.as_bytes() == b"b"));
    }

    #[test]
    fn keys_are_extended_as_the_settings_say() {
        let extension = |more: &str| {
            let text = format!(
                "[[snmp]]\nversion = \"3\"\nuser = \"meter\"\npermission = \"p\"\nauth = \"sha\"\n\
                 auth_pass = \"auth-secret\"\npriv = \"aes256\"\npriv_pass = \"priv-secret\"\n{more}"
            );
            let credentials = from_settings(&Settings::parse(&text).unwrap());
            let Credential::V3(user) = &*credentials[0] else { panic!("{credentials:?}") };
            user.key_extension()
        };
        assert_eq!(extension(""), Some(snmp::KeyExtension::Blumenthal));
        assert_eq!(extension("priv_extension = \"reeder\""), Some(snmp::KeyExtension::Reeder));
    }
}
