//! The choice of the credentials that an address may be offered, in the SNMP engine's form and with their numbers in the tables.
//!
//! Rows refer to a credential by its number (`Meta.credentials`). A number reveals nothing about the credential, stays
//! the same while the credential is unchanged, and is never reused. So a device keeps its proven user when other
//! settings change.
//!
//! Invariant: all that sends a credential of the settings gets it by [`ConfiguredCredentials::offer`]. So none leaves its
//! `segments` and `zone`, and none that was entered on site leaves the [`CredentialScope`].

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use quire_coordinator::discovery::credential_scope::CredentialScope;
use quire_coordinator::network::ip_set::IpSet;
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

/// The shortest IPv4 prefix that counts as given to a credential.
const MIN_GIVEN_PREFIX_LEN: u8 = 16;

/// A credential, and where this node may send it.
struct ConfiguredCredential {
    credential: Arc<Credential>,
    number: u32,
    /// What its `segments` and `zone` allow.
    addresses: IpSet,
    /// The networks of at most a /16 that its `segments` name.
    given: IpSet,
    is_public: bool,
    /// Whether it has a secret that was entered on site.
    is_from_site: bool,
}

/// All credentials of the settings, for the nodes of one zone.
#[derive(Default)]
pub(crate) struct ConfiguredCredentials {
    all: Vec<ConfiguredCredential>,
    /// The settings outside the [`CredentialScope`], which lack the site's web logins too.
    without_site_credentials: Arc<Settings>,
}

/// What is withheld from an address. Addresses with equal offers can be probed together.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CredentialOffer {
    is_outside_site_scope: bool,
    /// Positions in `ConfiguredCredentials::all`, ascending.
    withheld: Vec<usize>,
}

/// The credentials that an address may be offered, in the order of the settings. There may be none.
#[derive(Clone, Default)]
pub(crate) struct OfferedCredentials {
    pub(crate) credentials: Vec<Arc<Credential>>,
    /// The number of each.
    pub(crate) numbers: Vec<u32>,
    /// For each SNMPv3 user among them, its position among all users of the settings.
    pub(crate) user_positions: Vec<u32>,
    /// Whether the settings have the community `public`, but only for other addresses.
    pub(crate) withholds_public: bool,
}

impl OfferedCredentials {
    pub(crate) fn numbered(&self, number: u32) -> Option<Arc<Credential>> {
        let index = self.numbers.iter().position(|other| *other == number && number > 0)?;
        self.credentials.get(index).cloned()
    }
}

impl ConfiguredCredentials {
    /// `credentials` and `numbers` are the result of [`numbered`].
    pub(crate) fn new(
        settings: &Settings,
        meta: &Meta,
        zone: &str,
        credentials: &[Arc<Credential>],
        numbers: &[u32],
    ) -> Self {
        let tried = settings::tried_credentials(meta, settings);
        let configure = |(credential, number): (&Arc<Credential>, &u32)| {
            let tried = tried.iter().find(|tried| tried.number == *number)?;
            let named = tried.scopes.iter().flat_map(|scope| scope.segments.iter().copied());
            let given = Vec::from_iter(named.filter(|prefix| prefix.prefix_len() >= MIN_GIVEN_PREFIX_LEN));

            Some(ConfiguredCredential {
                credential: credential.clone(),
                number: *number,
                addresses: tried.addresses(zone),
                given: IpSet::of(&given),
                is_public: tried
                    .credential
                    .community()
                    .is_some_and(|community| community.expose() == "public"),
                is_from_site: settings.is_site_credential(tried.index),
            })
        };

        ConfiguredCredentials {
            all: credentials.iter().zip(numbers).filter_map(configure).collect(),
            without_site_credentials: Arc::new(settings.without_site_credentials()),
        }
    }

    /// Gives an address its credentials. `is_in_site_scope` is what the [`CredentialScope`] says of it.
    fn offer(&self, ip: IpAddr, is_in_site_scope: bool) -> CredentialOffer {
        let applies = |configured: &ConfiguredCredential| {
            configured.addresses.contains(ip) && (is_in_site_scope || !configured.is_from_site)
        };
        let withheld = (0..self.all.len()).filter(|index| !applies(&self.all[*index])).collect();
        CredentialOffer { is_outside_site_scope: !is_in_site_scope, withheld }
    }

    fn select(&self, offer: &CredentialOffer) -> OfferedCredentials {
        let mut offered = OfferedCredentials::default();
        let mut users = 0..;
        let mut offers_public = false;

        for (index, configured) in self.all.iter().enumerate() {
            let user_position = configured.credential.user().and_then(|_| users.next());
            if !offer.withheld.contains(&index) {
                offered.credentials.push(configured.credential.clone());
                offered.numbers.push(configured.number);
                offered.user_positions.extend(user_position);
                offers_public |= configured.is_public;
            }
        }

        offered.withholds_public = !offers_public && self.all.iter().any(|configured| configured.is_public);
        offered
    }

    fn find(&self, number: u32) -> Option<&ConfiguredCredential> {
        self.all.iter().find(|configured| configured.number == number)
    }
}

impl TaskContext {
    /// What the host at `peer` may be offered.
    pub(crate) fn offer_at(&self, peer: SocketAddr) -> CredentialOffer {
        self.configured.offer(peer.ip(), self.scope.allows(peer))
    }

    /// The context for the addresses that have this offer.
    pub(crate) fn with_offer(&self, offer: &CredentialOffer) -> TaskContext {
        let offered = self.configured.select(offer);
        let settings = if offer.is_outside_site_scope {
            &self.configured.without_site_credentials
        } else {
            &self.settings
        };

        TaskContext {
            settings: settings.clone(),
            credentials: Arc::new(offered.credentials),
            credential_numbers: Arc::new(offered.numbers),
            lockout_guard: self.lockout_guard.for_users(&offered.user_positions),
            is_restricted: *offer != CredentialOffer::default(),
            ..self.clone()
        }
    }

    /// The context for the host at `peer`.
    pub(crate) fn at(&self, peer: SocketAddr) -> TaskContext {
        self.with_offer(&self.offer_at(peer))
    }

    /// The context for a device's web pages, for which the SNMP port does not matter.
    pub(crate) fn for_web_pages(&self, ip: IpAddr) -> TaskContext {
        self.with_offer(&self.configured.offer(ip, self.scope.allows_address(ip)))
    }

    /// The context for reading a known device. `may_be_elsewhere` says that it may not be at its address.
    pub(crate) fn for_read(&self, device: &DeviceRow, may_be_elsewhere: bool) -> TaskContext {
        let Some(peer) = address::socket(&device.address) else {
            // A printer that is attached to this machine has no address, and needs no credential.
            let withheld = (0..self.configured.all.len()).collect();
            return self.with_offer(&CredentialOffer { is_outside_site_scope: true, withheld });
        };

        // A device that uses a site credential keeps it, even if the scope no longer includes the device's port.
        let has_site_credential =
            !may_be_elsewhere && self.configured.find(device.credential).is_some_and(|own| own.is_from_site);
        let is_in_site_scope =
            self.scope.allows(peer) || has_site_credential && self.scope.allows_address(peer.ip());
        self.with_offer(&self.configured.offer(peer.ip(), is_in_site_scope))
    }

    /// Whether the `segments` of the credential with this number name a network of at most a /16 around `ip`.
    pub(crate) fn is_given_to(&self, number: u32, ip: IpAddr) -> bool {
        self.configured.find(number).is_some_and(|configured| configured.given.contains(ip))
    }

    /// The credentials and their scope, without the rest of the context.
    pub(crate) fn scoped_credentials(&self) -> ScopedCredentials {
        ScopedCredentials { configured: self.configured.clone(), scope: self.scope.clone() }
    }
}

/// The credentials of the settings, for a task that has no [`TaskContext`].
#[derive(Clone, Default)]
pub(crate) struct ScopedCredentials {
    configured: Arc<ConfiguredCredentials>,
    scope: Arc<CredentialScope>,
}

impl ScopedCredentials {
    /// What the host at `peer` may be offered.
    pub(crate) fn for_host(&self, peer: SocketAddr) -> OfferedCredentials {
        self.configured.select(&self.configured.offer(peer.ip(), self.scope.allows(peer)))
    }

    /// What a router may be offered, which need not be in a searched network.
    pub(crate) fn for_router(&self, peer: SocketAddr) -> OfferedCredentials {
        self.configured.select(&self.configured.offer(peer.ip(), self.scope.allows_router(peer)))
    }
}

/// Caches the credentials of the current settings: deriving a key from an SNMPv3 password takes milliseconds.
#[derive(Default)]
pub(crate) struct CredentialCache(Option<CachedCredentials>);

struct CachedCredentials {
    settings: Arc<Settings>,
    /// The same settings give further credentials in a later version.
    cluster_version: u32,
    numbers: Vec<u32>,
    configured: Arc<ConfiguredCredentials>,
}

impl CredentialCache {
    /// The credentials of `settings`, with their scope as the tables have it now.
    pub(crate) fn get(
        &mut self,
        host: &dyn CollectorHost,
        settings: &Arc<Settings>,
    ) -> Result<ScopedCredentials, TableError> {
        let tables = host.view();
        let zone = &host.me().zone;
        let scope = Arc::new(CredentialScope::read(&tables, settings, zone)?);
        Ok(ScopedCredentials { scope, configured: self.converted(settings, &rows::meta(&tables)?, zone) })
    }

    fn converted(&mut self, settings: &Arc<Settings>, meta: &Meta, zone: &str) -> Arc<ConfiguredCredentials> {
        if let Some(cached) = &self.0
            && Arc::ptr_eq(&cached.settings, settings)
            && cached.cluster_version == meta.cluster_version
            && cached.numbers == meta.credentials
        {
            return cached.configured.clone();
        }

        let (all, numbers) = numbered(settings, meta);
        let configured = Arc::new(ConfiguredCredentials::new(settings, meta, zone, &all, &numbers));
        self.0 = Some(CachedCredentials {
            settings: settings.clone(),
            cluster_version: meta.cluster_version,
            numbers: meta.credentials.clone(),
            configured: configured.clone(),
        });
        configured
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
        let mut first_of =
            |settings| cache.converted(settings, &Meta::default(), "hq").all[0].credential.clone();

        let first = first_of(&old);
        assert!(Arc::ptr_eq(&first, &first_of(&old)));

        let changed = first_of(&new);
        assert!(matches!(&*changed, Credential::V2c(community) if community.as_bytes() == b"b"));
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

    fn scoped(text: &str, zone: &str) -> ScopedCredentials {
        let meta = Meta { cluster_version: quire_coordinator::version::VERSION_18, ..Meta::default() };
        let configured =
            CredentialCache::default().converted(&Arc::new(Settings::parse(text).unwrap()), &meta, zone);
        ScopedCredentials { configured, scope: Arc::default() }
    }

    #[test]
    fn hosts_and_routers_are_offered_only_what_applies_and_users_keep_their_positions() {
        let user = |name: &str, scope: &str| {
            format!("[[snmp]]\nversion = '3'\nuser = '{name}'\npermission = 'p'\n{scope}\n")
        };
        let public = "[[snmp]]\nversion = '1'\ncommunity = 'public'\nzone = 'lyon'\n";
        let text =
            [&user("a", "segments = ['10.1.0.0/16']"), &user("b", "segments = ['10.0.0.0/8']"), public]
                .concat();

        for (zone, peer, numbers, positions) in [
            ("lyon", "10.1.0.1:161", &[3, 1, 2][..], &[0, 1][..]),
            ("paris", "10.2.0.1:161", &[2], &[1]),
            ("paris", "192.168.0.1:161", &[], &[]),
        ] {
            let credentials = scoped(&text, zone);
            let peer = peer.parse().unwrap();
            for offered in [credentials.for_host(peer), credentials.for_router(peer)] {
                assert_eq!(
                    (&offered.numbers[..], &offered.user_positions[..]),
                    (numbers, positions),
                    "{peer}"
                );
                assert_eq!(offered.withholds_public, zone != "lyon");
            }
        }
    }
}
