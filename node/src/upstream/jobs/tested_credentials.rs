//! The credentials that an address has accepted in a `diagnose` job, until the Web Admin saves them.
//!
//! They stay in the leader's memory, so that neither the site nor the Web Admin stores one that is not saved.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use quire_coordinator::settings::{Settings, SnmpCredential, SnmpEntry, SnmpScope};
use quire_proto::id::Millis;
use toml::{Table, Value};
use zeroize::Zeroizing;

/// Beyond this, the oldest is dropped.
const MAX_KEPT: usize = 64;
/// Long enough for a site that checks in a few times a day.
const LIFETIME_MS: u64 = 24 * 60 * 60 * 1_000;

/// A credential that worked.
pub(super) struct AcceptedCredential {
    /// The id of the job that tested it.
    pub(super) test: String,
    pub(super) at: Millis,
    pub(super) ip: IpAddr,
    /// The searched network that has the address.
    pub(super) network: String,
    /// One `[[snmp]]` entry.
    pub(super) toml: Zeroizing<String>,
}

/// Clones share the credentials.
#[derive(Clone, Default)]
pub(crate) struct TestedCredentials(Arc<Mutex<VecDeque<AcceptedCredential>>>);

impl TestedCredentials {
    pub(super) fn keep(&self, credential: AcceptedCredential) {
        let mut kept = self.0.lock();
        if kept.len() >= MAX_KEPT {
            kept.pop_front();
        }
        kept.push_back(credential);
    }

    /// The settings that add a test's credential, for its address or its network. `None` if it is no longer kept.
    pub(super) fn settings_of(
        &self,
        test: &str,
        whole_network: bool,
        now: Millis,
    ) -> Option<Zeroizing<String>> {
        let mut kept = self.0.lock();
        kept.retain(|credential| now.0 < credential.at.0 + LIFETIME_MS);
        let credential = kept.iter().find(|credential| credential.test == test)?;

        let scope = if whole_network { credential.network.clone() } else { credential.ip.to_string() };
        let mut settings: Table = credential.toml.parse().ok()?;
        let mut entry = settings.remove("snmp")?.as_array()?.first()?.as_table()?.clone();
        entry.insert("segments".to_owned(), Value::Array(vec![scope.into()]));

        let only_entry = Table::from_iter([("snmp".to_owned(), Value::Array(vec![entry.into()]))]);
        toml::to_string(&only_entry).ok().map(Zeroizing::new)
    }
}

/// Whether the settings have the credential of `addition` without a scope. Merging would then narrow it, and other printers
/// would lose it.
pub(super) fn is_used_everywhere(settings: &Settings, addition: &str) -> bool {
    use SnmpCredential::{OnlyV2c, V1, V2c, V3};

    let added = Settings::parse(addition).ok().and_then(|added| added.snmp.into_iter().next());
    let Some(SnmpEntry { credential: added, .. }) = added else { return false };
    if settings.snmp.is_empty() {
        return added.community().is_some_and(|community| community.expose() == "public");
    }

    let mut unscoped = settings.snmp.iter().filter(|entry| entry.scope == SnmpScope::default());
    unscoped.any(|entry| match (&entry.credential, &added) {
        (V1(own), V1(other)) | (V2c(own) | OnlyV2c(own), V2c(other) | OnlyV2c(other)) => own == other,
        (V3(own), V3(other)) => {
            (&own.user, &own.auth, &own.privacy, &own.context, own.extension)
                == (&other.user, &other.auth, &other.privacy, &other.context, other.extension)
        }
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credential_that_applies_everywhere_is_not_narrowed_by_saving_it() {
        let entry = |community: &str, scope: &str| {
            format!("[[snmp]]\nversion = '2c'\ncommunity = '{community}'\n{scope}\n")
        };
        let is_used = |stored: &str, community: &str| {
            is_used_everywhere(
                &Settings::parse(stored).unwrap(),
                &entry(community, "segments = ['10.1.0.5']"),
            )
        };

        assert!(is_used("", "public") && is_used(&entry("x", ""), "x"));
        assert!(!is_used("", "x") && !is_used(&entry("x", ""), "public"));
        assert!(!is_used(&entry("x", "segments = ['10.2.0.0/24']"), "x"));
    }

    #[test]
    fn tested_credential_is_saved_for_its_address_or_network_within_a_day() {
        let kept = TestedCredentials::default();
        kept.keep(AcceptedCredential {
            test: "j1".to_owned(),
            at: Millis(0),
            ip: IpAddr::from([10, 1, 0, 5]),
            network: "10.1.0.0/23".to_owned(),
            toml: Zeroizing::new("[[snmp]]\nversion = '2c'\ncommunity = 'x'\n[http]\nports = [1]".to_owned()),
        });

        let for_address = kept.settings_of("j1", false, Millis(1)).unwrap();
        assert!(for_address.contains(r#"segments = ["10.1.0.5"]"#) && !for_address.contains("http"));
        assert!(kept.settings_of("j1", true, Millis(1)).unwrap().contains(r#"["10.1.0.0/23"]"#));

        assert!(kept.settings_of("j2", false, Millis(1)).is_none());
        assert!(kept.settings_of("j1", false, Millis(LIFETIME_MS)).is_none());
    }
}
