//! Access to the replicated settings, and sealing of their secrets with the cluster key.
//!
//! Invariant: communities and passwords are sealed before they enter a command, and are in clear only in
//! memory. So the log, snapshots and RocksDB hold none in clear. Settings that were sealed with an older key
//! are rejected, and `change` seals and proposes them again.

mod change;
mod unread;

use std::sync::Arc;

use data_encoding::BASE64_NOPAD;
use parking_lot::RwLock;
use quire_coordinator::settings::{self, BadSettings, Provenance, RevisionError, Settings, history};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::store::{Meta, SettingsVersion};
use tokio::runtime::{Handle, RuntimeFlavor};
use zeroize::Zeroizing;

use super::{Cluster, ClusterKeys, KeyError, ProposeError};
pub use change::{SettingsChange, SettingsOutcome};

/// Marks a secret that is sealed with the cluster's key.
const SEALED: &str = "sealed:";

/// Why there are no settings to work with.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The text is not valid settings.
    #[error(transparent)]
    Bad(#[from] BadSettings),
    /// The tables cannot be read.
    #[error(transparent)]
    Fault(#[from] TableError),
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The change is probably a mistake, or is not possible now.
    #[error("{0}")]
    Refused(String),
    /// The Web Admin may not make this change.
    #[error("{0}")]
    Denied(String),
    /// The author edited a version that is no longer in force.
    #[error(
        "the settings were changed meanwhile, from version {base} to {current}: load them again and repeat the change"
    )]
    Conflict {
        /// The version that was edited.
        base: u64,
        /// The version in force.
        current: u64,
    },
}

impl From<RevisionError> for SettingsError {
    fn from(error: RevisionError) -> Self {
        match error {
            RevisionError::Bad(bad) => SettingsError::Bad(bad),
            RevisionError::Refused(why) => SettingsError::Refused(why),
            RevisionError::Denied(why) => SettingsError::Denied(why),
        }
    }
}

impl SettingsError {
    /// Whether the error ends once this node has fetched the cluster key from another member.
    pub fn is_transient(&self) -> bool {
        matches!(self, SettingsError::Key(KeyError::Missing(_)))
    }
}

/// Why settings were not put in force.
#[derive(Debug, thiserror::Error)]
pub enum PutSettingsError {
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// The settings that were last decrypted, with the log index that wrote them.
#[derive(Default)]
pub(super) struct SettingsCache(RwLock<Option<(u64, Arc<Settings>)>>);

impl Cluster {
    /// Whether the settings in force pause the search.
    pub fn is_search_paused(&self) -> bool {
        self.settings().ok().flatten().is_some_and(|settings| settings.discovery.paused)
    }

    /// Whether neither a pause nor the search hours keep this node from probing an address.
    pub fn may_search(&self, ip: std::net::IpAddr) -> bool {
        let settings = self.settings().ok().flatten();
        settings
            .is_none_or(|settings| settings.discovery.may_search(&self.me().zone, ip, crate::clock::now()))
    }

    /// The settings in force; `None` before the first were applied.
    pub fn settings(&self) -> Result<Option<Arc<Settings>>, SettingsError> {
        let tables = self.view();
        self.settings_of(&tables, &rows::meta(&tables)?)
    }

    /// Like [`Cluster::settings`], for a view whose `meta` row the caller has already read.
    pub fn settings_of(
        &self,
        tables: &impl TableRead,
        meta: &Meta,
    ) -> Result<Option<Arc<Settings>>, SettingsError> {
        if meta.settings_index == 0 {
            return Ok(None);
        }
        if let Some(Some((index, settings))) = self.settings.0.try_read().as_deref()
            && *index == meta.settings_index
        {
            return Ok(Some(Arc::clone(settings)));
        }

        // Large settings take long to parse, and the caller's thread may have heartbeats to answer.
        match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
            Ok(RuntimeFlavor::MultiThread) => {
                tokio::task::block_in_place(|| self.load_settings(tables, meta))
            }
            _ => self.load_settings(tables, meta),
        }
    }

    /// Parses and caches the settings, unless another thread has just done so.
    fn load_settings(
        &self,
        tables: &impl TableRead,
        meta: &Meta,
    ) -> Result<Option<Arc<Settings>>, SettingsError> {
        // Threads wait for the parser as readers. As writers, they would keep all later callers off the fast path.
        if let Some((index, settings)) = self.settings.0.read().as_ref()
            && *index == meta.settings_index
        {
            return Ok(Some(Arc::clone(settings)));
        }

        let mut cached = self.settings.0.write();
        if let Some((index, settings)) = &*cached
            && *index == meta.settings_index
        {
            return Ok(Some(Arc::clone(settings)));
        }

        let stored = history::version_in_force(tables, meta)?.unwrap_or_default();
        let settings = Arc::new(self.parse_version(meta, &stored)?);
        // A caller with an old view must not evict the settings in force.
        if rows::meta(&self.view())?.settings_index == meta.settings_index {
            *cached = Some((meta.settings_index, Arc::clone(&settings)));
        }
        Ok(Some(settings))
    }

    /// Parses a stored version. If it does not record who added its webhooks and mailboxes, the history tells that.
    fn parse_version(&self, meta: &Meta, stored: &SettingsVersion) -> Result<Settings, SettingsError> {
        let parse = |row: &SettingsVersion| {
            Ok::<_, SettingsError>(parse_stored(&open_text(&self.keys(), &row.toml)?, row)?)
        };

        let settings = parse(stored)?;
        if !settings.lacks_target_origins() {
            return Ok(settings);
        }

        let mut previous = Settings::default();
        let earlier = history::earlier_versions(&self.view(), meta)?;
        for row in earlier.iter().filter(|row| row.version < stored.version) {
            if let Ok(next) = parse(row) {
                previous = next.with_target_origins(&previous, &row.by);
            }
        }
        Ok(settings.with_target_origins(&previous, &stored.by))
    }
}

/// Parses the opened text of a stored version, and adds where its parts came from.
fn parse_stored(text: &str, stored: &SettingsVersion) -> Result<Settings, BadSettings> {
    let settings = Settings::parse(text)?;
    let provenance = Provenance::of_stored(stored.origins.as_ref(), &stored.by, text, &settings);
    Ok(Settings { provenance: Some(provenance), ..settings })
}

/// Opens all secrets of a stored text.
fn open_text(keys: &ClusterKeys, toml: &str) -> Result<Zeroizing<String>, SettingsError> {
    let mut missing = None;
    let clear = settings::open_secrets(toml, &mut |path, sealed| match open(keys, path, sealed) {
        Ok(clear) => Some(clear),
        Err(error @ KeyError::Missing(_)) => {
            missing = Some(error);
            None
        }
        Err(_) => None,
    });

    match missing {
        Some(missing) => Err(missing.into()),
        None => Ok(Zeroizing::new(clear?)),
    }
}

/// Seals all secrets of a text.
fn seal_text(keys: &ClusterKeys, generation: u64, text: &str) -> Result<String, SettingsError> {
    let mut failure = None;
    let toml = settings::seal_secrets(text, &mut |path, clear| {
        seal(keys, generation, path, clear).unwrap_or_else(|error| {
            failure = Some(error);
            SEALED.to_owned()
        })
    })?;

    failure.map_or(Ok(toml), |error| Err(error.into()))
}

/// All secrets of sealed settings, in clear, so that they can be masked in output. Those that cannot be
/// decrypted are skipped.
pub fn settings_secrets(keys: &ClusterKeys, toml: &str) -> Vec<Zeroizing<String>> {
    let mut found = Vec::new();
    // The callback collects the secrets, and the returned text is not needed.
    let _ = settings::open_secrets(toml, &mut |path, sealed| {
        let clear = open(keys, path, sealed).ok()?;
        found.push(Zeroizing::new(clear));
        Some(sealed.to_owned())
    });
    found
}

/// Decrypts and parses stored settings. `None` if either step fails.
pub fn open_settings(keys: &ClusterKeys, toml: &str) -> Option<Settings> {
    let clear = settings::open_secrets(toml, &mut |path, sealed| open(keys, path, sealed).ok()).ok()?;
    Settings::parse(&clear).ok()
}

/// A secret is bound to its kind, not to its position, because entries may be reordered in the file.
fn seal_purpose(path: &str) -> Vec<u8> {
    let kind = path.rsplit('.').next().unwrap_or(path);
    let kind = kind.split('[').next().unwrap_or(kind);
    format!("settings {kind}").into_bytes()
}

/// Seals the settings' secrets with another generation. Those that cannot be decrypted stay as they are.
pub(super) fn reseal(keys: &ClusterKeys, generation: u64, toml: &str) -> Result<String, SettingsError> {
    // Without any key, every secret would count as unreadable.
    keys.key(generation).ok_or(KeyError::Missing(generation))?;

    let mut failure = None;
    let resealed = settings::open_secrets(toml, &mut |path, sealed| {
        let Ok(clear) = open(keys, path, sealed).map(Zeroizing::new) else { return Some(sealed.to_owned()) };
        seal(keys, generation, path, &clear).map_err(|error| failure = Some(error)).ok()
    });

    match failure {
        Some(error) => Err(error.into()),
        None => Ok(resealed?),
    }
}

fn seal(keys: &ClusterKeys, generation: u64, path: &str, clear: &str) -> Result<String, KeyError> {
    let sealed = keys.seal(generation, clear.as_bytes(), &seal_purpose(path))?;
    Ok(format!("{SEALED}{}", BASE64_NOPAD.encode(&sealed)))
}

fn open(keys: &ClusterKeys, path: &str, sealed: &str) -> Result<String, KeyError> {
    let bytes = sealed.strip_prefix(SEALED).and_then(|text| BASE64_NOPAD.decode(text.as_bytes()).ok());
    let clear = keys.open(&bytes.ok_or(KeyError::Closed)?, &seal_purpose(path))?;
    String::from_utf8(clear.to_vec()).map_err(|_| KeyError::Closed)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quire_proto::store::{PutSettings, command};

    use super::*;

    #[test]
    fn sealed_settings_secret_opens_only_with_the_same_cluster_key_and_secret_kind() {
        let keys = ClusterKeys::generate().unwrap();
        let sealed = seal(&keys, 1, "snmp[1].community", "hidden").unwrap();

        assert!(!sealed.contains("hidden"));
        assert_eq!(open(&keys, "snmp[0].community", &sealed).as_deref(), Ok("hidden"));
        assert_eq!(open(&keys, "snmp[0].auth_pass", &sealed), Err(KeyError::Closed));
        assert_eq!(
            open(&ClusterKeys::generate().unwrap(), "snmp[0].community", &sealed),
            Err(KeyError::Closed)
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn fake_sealed_secret_is_refused_and_unreadable_settings_can_be_replaced() {
        const TIMEOUT: Duration = Duration::from_secs(20);
        let dir = tempfile::TempDir::new().unwrap();
        let cluster = crate::test_support::init(&dir, "n1").await;
        let text = |secret: &str| format!("[[snmp]]\nversion = \"2c\"\ncommunity = \"{secret}\"\n");

        let refused = cluster.seal_settings(&text("sealed:with a kiss"), "test").unwrap_err().to_string();
        assert!(refused.starts_with("line 3: snmp[1].community: ") && !refused.contains("kiss"), "{refused}");

        let (ours, _) = cluster.seal_settings(&text("public"), "test").unwrap();
        assert!(cluster.seal_settings(&ours.toml, "test").is_ok(), "this cluster has sealed it");

        let unreadable = PutSettings { toml: text("sealed:with a kiss"), ..ours };
        cluster.propose(command::Kind::PutSettings(unreadable), TIMEOUT).await.unwrap();
        assert!(cluster.settings().is_err());

        let changes = cluster.put_settings(&text("public"), "test", "", TIMEOUT).await.unwrap();
        assert!(changes.iter().any(|line| line.contains("cannot be read")), "{changes:?}");
        assert!(cluster.settings().unwrap().is_some());
        cluster.shutdown().await;
    }

    #[test]
    fn resealed_settings_need_only_the_new_key_and_keep_foreign_secrets() {
        let keys = ClusterKeys::generate().unwrap();
        let foreign = seal(&ClusterKeys::generate().unwrap(), 1, "snmp[2].community", "theirs").unwrap();
        let ours = seal(&keys, 1, "snmp[1].community", "ours").unwrap();
        let toml = format!(
            "[[snmp]]\nversion = \"2c\"\ncommunity = \"{ours}\" # kept\n[[snmp]]\nversion = \"2c\"\ncommunity = \"{foreign}\"\n"
        );

        assert!(reseal(&keys, 2, &toml).is_err(), "without the key nothing is lost");
        assert!(reseal(&ClusterKeys::default(), 2, &toml).is_err());

        keys.add(2, crate::pki::cluster_key::random().unwrap());
        let resealed = reseal(&keys, 2, &toml).unwrap();
        assert!(resealed.contains(&foreign) && !resealed.contains(&ours) && resealed.contains("# kept"));

        let old = ClusterKeys::from_bytes(&keys.to_bytes()).unwrap();
        keys.forget_before(2);
        assert_eq!(
            settings_secrets(&keys, &resealed).iter().map(|text| text.as_str()).collect::<Vec<_>>(),
            ["ours"]
        );
        assert_eq!(settings_secrets(&keys, &toml).len(), 0);
        assert_eq!(settings_secrets(&old, &toml).len(), 1);
    }
}
