//! Conversion of the settings' credentials into those of the SNMP engine, with their numbers in the tables.
//!
//! Rows refer to a credential by its number (`Meta.credentials`). A number reveals nothing about the credential, stays
//! the same while the credential is unchanged, and is never reused. So a device keeps its proven user when other
//! settings change.
//!
//! Invariant: outside the [`CredentialScope`], a task does not have the credentials that were entered on site.

use std::net::SocketAddr;
use std::sync::Arc;

use quire_coordinator::discovery::credential_scope::CredentialScope;
use quire_coordinator::settings::{self, Settings, SnmpCredential, V3User};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::address;
use quire_proto::store::{DeviceRow, Meta};
use quire_snmp::{Credential, UsmConfig};

use super::context::TaskContext;
use crate::collector::host::CollectorHost;

/// Returns the credentials of [`settings::tried_credentials`], with the number of each.
pub(crate) fn numbered(settings: &Settings, meta: &Meta) -> (Vec<Arc<Credential>>, Vec<u32>) {
    settings::tried_credentials(meta, settings)
        .into_iter()
        .filter_map(|tried| match convert(&tried.credential) {
            Ok(credential) => Some((Arc::new(credential), tried.number)),
            Err(error) => {
                // Settings are checked before they are committed, so a newer version must have written these.
                tracing::warn!(%error, "this node cannot use an SNMP credential of the settings, and skips it: upgrade this node");
                None
            }
        })
        .collect()
}

/// What a task may use outside the scope of the site's credentials.
#[derive(Default)]
pub(crate) struct RestrictedAccess {
    settings: Arc<Settings>,
    credentials: Arc<Vec<Arc<Credential>>>,
    credential_numbers: Arc<Vec<u32>>,
}

impl RestrictedAccess {
    /// Leaves out the site's credentials from `all` and `numbers`, which are the result of [`numbered`].
    pub(crate) fn new(settings: &Settings, meta: &Meta, all: &[Arc<Credential>], numbers: &[u32]) -> Self {
        let allowed_numbers: Vec<u32> = settings::tried_credentials(meta, settings)
            .into_iter()
            .filter(|tried| !settings.is_site_credential(tried.index))
            .map(|tried| tried.number)
            .collect();

        let pairs = all.iter().cloned().zip(numbers.iter().copied());
        let (credentials, numbers) = pairs.filter(|(_, number)| allowed_numbers.contains(number)).unzip();
        RestrictedAccess {
            settings: Arc::new(settings.without_site_credentials()),
            credentials: Arc::new(credentials),
            credential_numbers: Arc::new(numbers),
        }
    }
}

impl TaskContext {
    /// The context for a device: without the site's credentials, unless they are allowed there.
    pub(crate) fn restricted_unless(&self, is_allowed: bool) -> TaskContext {
        if is_allowed {
            return self.clone();
        }

        TaskContext {
            settings: self.restricted.settings.clone(),
            credentials: self.restricted.credentials.clone(),
            credential_numbers: self.restricted.credential_numbers.clone(),
            is_restricted: true,
            ..self.clone()
        }
    }

    /// The context for reading a known device. `may_be_elsewhere` says that it may not be at its address.
    pub(crate) fn for_read(&self, device: &DeviceRow, may_be_elsewhere: bool) -> TaskContext {
        // A device that uses a site credential keeps it, even if the scope no longer includes the device's port.
        let has_site_credential = !may_be_elsewhere
            && self.credential(device.credential).is_some()
            && !self.restricted.credential_numbers.contains(&device.credential);

        let is_allowed = address::socket(&device.address).is_some_and(|peer| {
            self.scope.allows(peer) || has_site_credential && self.scope.allows_address(peer.ip())
        });
        self.restricted_unless(is_allowed)
    }
}

/// The credentials of the settings, and where the site's own may be offered.
#[derive(Clone, Default)]
pub(crate) struct ScopedCredentials {
    all: Vec<Arc<Credential>>,
    /// The number of each of `all`.
    numbers: Vec<u32>,
    restricted: Vec<Arc<Credential>>,
    scope: Arc<CredentialScope>,
}

impl ScopedCredentials {
    /// Splits peers into those inside and outside the scope, each group with the credentials that it may be offered.
    pub(crate) fn partition(
        self,
        peers: impl IntoIterator<Item = SocketAddr>,
    ) -> [(Vec<SocketAddr>, Vec<Arc<Credential>>); 2] {
        let (inside, outside) = peers.into_iter().partition(|peer| self.scope.allows(*peer));
        [(inside, self.all), (outside, self.restricted)]
    }

    /// The credential with this number, if the settings still have it and `peer` may be offered it.
    pub(crate) fn numbered_for(&self, peer: SocketAddr, number: u32) -> Option<Arc<Credential>> {
        let credential = &self.all[self.numbers.iter().position(|other| *other == number)?];
        let is_allowed =
            self.scope.allows(peer) || self.restricted.iter().any(|other| Arc::ptr_eq(other, credential));
        is_allowed.then(|| credential.clone())
    }

    /// The credentials that a router may be offered.
    pub(crate) fn for_router(&self, peer: SocketAddr) -> Vec<Arc<Credential>> {
        if self.scope.allows_router(peer) { self.all.clone() } else { self.restricted.clone() }
    }
}

/// Caches the credentials of the current settings: deriving a key from an SNMPv3 password takes milliseconds.
#[derive(Default)]
pub(crate) struct CredentialCache(Option<(Arc<Settings>, ScopedCredentials)>);

impl CredentialCache {
    /// The credentials of `settings`, with their scope as the tables have it now.
    pub(crate) fn get(
        &mut self,
        host: &dyn CollectorHost,
        settings: &Arc<Settings>,
    ) -> Result<ScopedCredentials, TableError> {
        let tables = host.view();
        let scope = Arc::new(CredentialScope::read(&tables, settings, &host.me().zone)?);
        Ok(ScopedCredentials { scope, ..self.converted(settings, &rows::meta(&tables)?) })
    }

    fn converted(&mut self, settings: &Arc<Settings>, meta: &Meta) -> ScopedCredentials {
        if let Some((cached_settings, cached)) = &self.0
            && Arc::ptr_eq(cached_settings, settings)
            && settings::tried_credentials(meta, settings)
                .iter()
                .map(|tried| &tried.number)
                .eq(&cached.numbers)
        {
            return cached.clone();
        }

        let (all, numbers) = numbered(settings, meta);
        let restricted = RestrictedAccess::new(settings, meta, &all, &numbers).credentials.to_vec();
        let converted = ScopedCredentials { all, numbers, restricted, scope: Arc::default() };

        self.0 = Some((settings.clone(), converted.clone()));
        converted
    }
}

fn convert(credential: &SnmpCredential) -> Result<Credential, quire_snmp::BadCredential> {
    match credential {
        SnmpCredential::V1(community) => Credential::v1(community.expose()),
        SnmpCredential::V2c(community) | SnmpCredential::OnlyV2c(community) => {
            Credential::v2c(community.expose())
        }
        SnmpCredential::V3(user) => convert_v3(user),
    }
}

fn convert_v3(user: &V3User) -> Result<Credential, quire_snmp::BadCredential> {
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

    fn from_settings(settings: &Settings) -> Vec<Arc<Credential>> {
        numbered(settings, &Meta::default()).0
    }

    #[test]
    fn snmpv3_credential_keeps_the_context_name_from_the_settings() {
        let text = "[[snmp]]\nversion = \"3\"\nuser = \"meter\"\ncontext = \"MFP\"\npermission = \"ours\"\n";
        let credentials = from_settings(&Settings::parse(text).unwrap());

        assert!(matches!(&*credentials[0], Credential::V3(user) if user.context() == "MFP"));
    }

    #[test]
    fn snmp_credentials_are_cached_until_the_settings_change() {
        let settings = |community: &str| {
            let text = format!("[[snmp]]\nversion = \"2c\"\ncommunity = \"{community}\"\n");
            Arc::new(Settings::parse(&text).unwrap())
        };
        let mut cache = CredentialCache::default();
        let old = settings("a");
        let new = settings("b");

        let first = cache.converted(&old, &Meta::default()).all;
        assert!(Arc::ptr_eq(&first[0], &cache.converted(&old, &Meta::default()).all[0]));

        let changed = cache.converted(&new, &Meta::default()).all;
        assert!(matches!(&*changed[0], Credential::V2c(community) if community.as_bytes() == b"b"));
    }

    #[test]
    fn snmpv3_privacy_key_extension_is_blumenthal_unless_the_settings_say_reeder() {
        let extension = |more: &str| {
            let text = format!(
                "[[snmp]]\nversion = \"3\"\nuser = \"meter\"\npermission = \"p\"\nauth = \"sha\"\n\
                 auth_pass = \"auth-secret\"\npriv = \"aes256\"\npriv_pass = \"priv-secret\"\n{more}"
            );
            let credentials = from_settings(&Settings::parse(&text).unwrap());
            let Credential::V3(user) = &*credentials[0] else { panic!("{credentials:?}") };
            user.key_extension()
        };

        assert_eq!(extension(""), Some(quire_snmp::KeyExtension::Blumenthal));
        assert_eq!(extension("priv_extension = \"reeder\""), Some(quire_snmp::KeyExtension::Reeder));
    }
}
