//! Access to the replicated settings, and sealing of their secrets with the cluster key.
//!
//! Invariant: communities and passwords are sealed before they enter a command, and are in clear only in
//! memory. So the log, snapshots and RocksDB hold none in clear. Settings that were sealed with an older key
//! are rejected, and `put_settings` seals and proposes them again.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use data_encoding::BASE64_NOPAD;
use ipnet::IpNet;
use quire_coordinator::alert;
use quire_coordinator::discovery::segments;
use quire_coordinator::raft::rotation;
use quire_coordinator::settings::{self, BadSettings, Settings};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::store::{Meta, PutSettings, command};
use zeroize::Zeroizing;

use super::{Cluster, ClusterKeys, KeyError, ProposeError};

/// Marks a secret that is sealed with the cluster's key.
const SEALED: &str = "sealed:";

/// Why there are no settings to work with.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The text is not what settings look like.
    #[error(transparent)]
    Bad(#[from] BadSettings),
    /// The store below failed.
    #[error(transparent)]
    Fault(#[from] TableError),
    /// The key could not be used.
    #[error(transparent)]
    Key(#[from] KeyError),
}

impl SettingsError {
    /// Whether the error ends once this node has fetched the cluster key from another member.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, SettingsError::Key(KeyError::Missing(_)))
    }
}

/// Why settings were not put in force.
#[derive(Debug, thiserror::Error)]
pub enum PutSettingsError {
    /// They cannot be.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The cluster did not take them.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// Attempts to seal the settings with the current key, and the pause between them. A follower applies a
/// committed entry within a heartbeat.
const MAX_RESEAL_ATTEMPTS: u32 = 20;
const RESEAL_PAUSE: Duration = Duration::from_millis(100);

/// The settings that were last decrypted, with the log index that wrote them.
#[derive(Default)]
pub(super) struct SettingsCache(Mutex<Option<(u64, Arc<Settings>)>>);

impl Cluster {
    /// The settings in force; `None` before the first were applied.
    ///
    /// # Errors
    /// When they cannot be opened.
    pub fn settings(&self) -> Result<Option<Arc<Settings>>, SettingsError> {
        self.settings_of(&rows::meta(&self.view())?)
    }

    /// The same of these tables.
    pub(crate) fn settings_of(&self, meta: &Meta) -> Result<Option<Arc<Settings>>, SettingsError> {
        if meta.settings_index == 0 {
            return Ok(None);
        }
        let mut latest = self.settings.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((index, settings)) = &*latest
            && *index == meta.settings_index
        {
            return Ok(Some(Arc::clone(settings)));
        }
        let (keys, mut missing) = (self.keys(), None);
        let clear =
            settings::open_secrets(&meta.settings_toml, &mut |path, sealed| match open(keys, path, sealed) {
                Ok(clear) => Some(clear),
                Err(error @ KeyError::Missing(_)) => {
                    missing = Some(error);
                    None
                }
                Err(_) => None,
            });
        if let Some(missing) = missing {
            return Err(missing.into());
        }
        let clear = clear?;
        let settings = Arc::new(Settings::parse(&clear)?);
        *latest = Some((meta.settings_index, Arc::clone(&settings)));
        Ok(Some(settings))
    }

    /// Checks a settings file and makes the command that puts it in force, secrets sealed; with what it
    /// would change, in words. Settings in force that nobody can read any more are no reason to keep them.
    ///
    /// # Errors
    /// When the file is bad; it names the line.
    pub fn seal_settings(&self, text: &str, by: &str) -> Result<(PutSettings, Vec<String>), SettingsError> {
        let tables = self.view();
        let meta = rows::meta(&tables)?;
        let keys = self.keys();
        // What is sealed and does not open here would never open, and nobody could read the settings.
        let text = settings::open_secrets(text, &mut |path, sealed| open(keys, path, sealed).ok())?;
        let text = Zeroizing::new(text);
        let new = Settings::parse_new_at(&text, meta.cluster_version)?;
        let (known, lost) = match self.settings_of(&meta) {
            Err(SettingsError::Bad(_)) => (None, true),
            known => (known?, false),
        };
        let first = known.is_none() && !lost;
        let credentials = match &known {
            Some(known) => {
                settings::kept_credential_numbers(&settings::credential_numbers(&meta, known), known, &new)
            }
            None => vec![0; new.snmp.len()],
        };
        let alike = known.as_ref().is_some_and(|known| known.queries_like(&new));
        let before = known.map_or_else(Settings::default, |settings| (*settings).clone());
        let key_generation = rotation::current_generation(&rotation::row(&tables)?);
        let mut failed = None;
        let toml = settings::seal_secrets(&text, &mut |path, clear| {
            seal(keys, key_generation, path, clear).unwrap_or_else(|error| {
                failed = Some(error);
                SEALED.to_owned()
            })
        })?;
        if let Some(error) = failed {
            return Err(error.into());
        }
        let texts = |prefixes: &[IpNet]| prefixes.iter().map(ToString::to_string).collect::<Vec<_>>();
        let (hide, exclude) = (texts(&new.discovery.hide), texts(&new.discovery.exclude));
        let mut changes = before.changes(&new);
        changes.extend(before.notes(&new, &meta.upstream_mode));
        let notes = segments::warnings(&rows::segments(&tables)?, &new.discovery);
        changes.extend(notes.iter().map(|note| format!("note: {note}")));
        let expire_after_ms = new.metering.expire_after_ms;
        if lost {
            changes.push("note: the settings until now cannot be read, so they count as none".to_owned());
        }
        let sweep_again = lost || !first && before.needs_resweep(&new);
        if sweep_again {
            changes.push("note: everything is swept again, as more may be found".to_owned());
        }
        let by = by.to_owned();
        let settings = PutSettings {
            toml,
            by,
            hide,
            expire_after_ms,
            sweep_again,
            key_generation,
            exclude,
            credentials,
            asks_like: if alike { meta.settings_index } else { 0 },
            waits: new.alerts.iter().filter_map(alert::long_rule_hash).collect(),
        };
        Ok((settings, changes))
    }

    /// Puts a settings file in force, even during a key rotation, and returns a description of the changes.
    /// `job` is the id of a Web Admin job, which runs only once, or empty.
    ///
    /// # Errors
    /// When the file is invalid, or the change is not committed within `timeout`.
    pub async fn put_settings(
        &self,
        text: &str,
        by: &str,
        job: &str,
        timeout: Duration,
    ) -> Result<Vec<String>, PutSettingsError> {
        let mut tries = 0;
        loop {
            let (command, changes) = self.seal_settings(text, by)?;
            tries += 1;
            let command = command::Kind::PutSettings(command);
            let proposed = match job {
                "" => self.propose(command, timeout).await,
                job => self.propose_job(job, command, timeout).await,
            };
            match proposed {
                Ok(_) => return Ok(changes),
                // Sealed a moment before another key was put in force; this node's tables may be a moment behind.
                Err(ProposeError::Rejected(why))
                    if why == rotation::STALE_KEY_MESSAGE && tries < MAX_RESEAL_ATTEMPTS =>
                {
                    tokio::time::sleep(RESEAL_PAUSE).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// All secrets of sealed settings, in clear, so that they can be masked in output. Those that cannot be
/// decrypted are skipped.
pub(crate) fn settings_secrets(keys: &ClusterKeys, toml: &str) -> Vec<Zeroizing<String>> {
    let mut found = Vec::new();
    // Left as it is: only what passes by is of interest.
    let _ = settings::open_secrets(toml, &mut |path, sealed| {
        let clear = open(keys, path, sealed).ok()?;
        found.push(Zeroizing::new(clear));
        Some(sealed.to_owned())
    });
    found
}

/// Settings as a node keeps them, opened; `None` where they cannot be.
pub(crate) fn open_settings(keys: &ClusterKeys, toml: &str) -> Option<Settings> {
    let clear = settings::open_secrets(toml, &mut |path, sealed| open(keys, path, sealed).ok()).ok()?;
    Settings::parse(&clear).ok()
}

/// A secret is bound to its kind, not to its place: entries may move up and down in the file.
fn seal_purpose(path: &str) -> Vec<u8> {
    let kind = path.rsplit('.').next().unwrap_or(path);
    let kind = kind.split('[').next().unwrap_or(kind);
    format!("settings {kind}").into_bytes()
}

/// The settings' secrets sealed with another generation. Those that nobody can open stay as they are.
pub(super) fn reseal(keys: &ClusterKeys, generation: u64, toml: &str) -> Result<String, SettingsError> {
    let mut failed = None;
    let resealed = settings::open_secrets(toml, &mut |path, sealed| {
        let Ok(clear) = open(keys, path, sealed).map(Zeroizing::new) else { return Some(sealed.to_owned()) };
        seal(keys, generation, path, &clear).map_err(|error| failed = Some(error)).ok()
    });
    match failed {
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
    use super::*;

    #[test]
    fn secrets_survive_sealing_and_open_with_the_right_key_alone() {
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
    async fn what_only_looks_sealed_is_refused_and_settings_that_nobody_can_read_are_replaced() {
        const TIMEOUT: Duration = Duration::from_secs(20);
        let dir = tempfile::TempDir::new().unwrap();
        let cluster = crate::cluster::tests::init(&dir, "n1").await;
        let text = |secret: &str| format!("[[snmp]]\nversion = \"2c\"\ncommunity = \"{secret}\"\n");
        let refused = cluster.seal_settings(&text("sealed:with a kiss"), "test").unwrap_err().to_string();
        assert!(refused.starts_with("line 3: snmp[1].community: ") && !refused.contains("kiss"), "{refused}");
        let (ours, _) = cluster.seal_settings(&text("public"), "test").unwrap();
        assert!(cluster.seal_settings(&ours.toml, "test").is_ok(), "this cluster has sealed it");

        let lost = PutSettings { toml: text("sealed:with a kiss"), ..ours };
        cluster.propose(command::Kind::PutSettings(lost), TIMEOUT).await.unwrap();
        assert!(cluster.settings().is_err());
        let said = cluster.put_settings(&text("public"), "test", "", TIMEOUT).await.unwrap();
        assert!(said.iter().any(|line| line.contains("cannot be read")), "{said:?}");
        assert!(cluster.settings().unwrap().is_some());
        cluster.shutdown().await;
    }

    #[test]
    fn resealed_settings_open_with_the_new_key_alone() {
        let keys = ClusterKeys::generate().unwrap();
        let foreign = seal(&ClusterKeys::generate().unwrap(), 1, "snmp[2].community", "theirs").unwrap();
        let ours = seal(&keys, 1, "snmp[1].community", "ours").unwrap();
        let toml = format!(
            "[[snmp]]\nversion = \"2c\"\ncommunity = \"{ours}\" # kept\n[[snmp]]\nversion = \"2c\"\ncommunity = \"{foreign}\"\n"
        );
        assert!(reseal(&keys, 2, &toml).is_err(), "without the key nothing is lost");
        keys.add(2, crate::cluster::pki::cluster_key::random().unwrap());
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
