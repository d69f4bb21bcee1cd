//! Changing the settings: applying or merging a file, rolling back, and adopting the Web Admin's networks.
//!
//! Invariant: a change is computed from the settings in force, and `apply` refuses it if those have been
//! replaced meanwhile. It is then computed again, so concurrent merges lose nothing.

use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use quire_coordinator::discovery::{credential_scope, segments};
use quire_coordinator::raft::rotation;
use quire_coordinator::settings::{
    self, Settings, SettingsFile, SettingsInForce, SettingsOrigin, SettingsRevision, history,
};
use quire_coordinator::state::put_settings;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_coordinator::store::{rows, settings_text};
use quire_proto::message::settings_note::{ADOPT, ROLLBACK_TO, SWEPT_AGAIN};
use quire_proto::store::{JobRow, Meta, PutSettings, SettingsVersion, command};
use zeroize::Zeroizing;

use super::{PutSettingsError, SettingsError, open, open_text, reseal, seal_text, unread};
use crate::pki::cluster_key;
use crate::{Cluster, DbView, ProposeError, clock};

/// The pause before a change is computed again. A follower applies a committed entry within a heartbeat.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Length limit of a version's description in the history.
const MAX_DESCRIPTION_CHARS: usize = 1_000;

/// A request to change the settings.
#[derive(Clone, Copy)]
pub struct SettingsChange<'a> {
    /// TOML. A masked secret keeps the stored one.
    pub text: &'a str,
    /// The author's name in the audit log and the history.
    pub by: &'a str,
    /// The id of a Web Admin job, which runs only once, or empty.
    pub job: &'a str,
    pub origin: SettingsOrigin,
    /// The text adds to the settings in force, and does not replace them.
    pub merge: bool,
    /// Allows an empty text.
    pub force: bool,
    /// Only reports what would change.
    pub dry_run: bool,
    /// The version that the author edited. With another one in force, nothing is changed.
    pub base_version: Option<u64>,
}

impl<'a> SettingsChange<'a> {
    /// A text that replaces the settings.
    pub fn new(text: &'a str, by: &'a str, origin: SettingsOrigin) -> Self {
        SettingsChange {
            text,
            by,
            job: "",
            origin,
            merge: false,
            force: false,
            dry_run: false,
            base_version: None,
        }
    }
}

/// What a change did, or would do.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
#[serde(default)]
pub struct SettingsOutcome {
    /// The differences and notes, one a line; empty if nothing changes.
    pub changes: Vec<String>,
    /// Effects that the author may not have intended.
    pub warnings: Vec<String>,
    /// The version in force afterwards. A dry run gives the one in force now.
    pub version: u64,
}

impl SettingsOutcome {
    /// The changes and warnings in one line, as a job's result.
    pub fn summary(&self) -> String {
        let mut lines = self.changes.clone();
        if lines.is_empty() {
            lines.push("no change: these settings were in force already".to_owned());
        }
        lines.extend(self.warnings.iter().map(|warning| format!("warning: {warning}")));
        lines.join("; ")
    }
}

/// The settings that a change is computed from, and the tables that hold them.
struct BaseSettings {
    tables: DbView,
    meta: Meta,
    /// With the secrets in clear.
    text: Zeroizing<String>,
    settings: Arc<Settings>,
    /// The stored settings cannot be read, and count as none.
    is_unreadable: bool,
    is_upgraded_site: bool,
}

impl BaseSettings {
    fn in_force(&self) -> SettingsInForce<'_> {
        SettingsInForce {
            text: &self.text,
            settings: &self.settings,
            version: history::current_version(&self.meta),
            cluster_version: self.meta.cluster_version,
            is_upgraded_site: self.is_upgraded_site,
        }
    }
}

impl Cluster {
    /// Applies or merges a settings file, even during a key rotation.
    ///
    /// # Errors
    /// When the file is invalid or not allowed, or the change is not committed within `timeout`.
    pub async fn change_settings(
        &self,
        change: SettingsChange<'_>,
        timeout: Duration,
    ) -> Result<SettingsOutcome, PutSettingsError> {
        let version = self.wait_for_settings(change.base_version.unwrap_or(0), timeout).await?;

        // A repeated job is answered at once, because it would conflict with the settings that it has made itself.
        let job: Option<JobRow> =
            self.view().row(Table::Jobs, change.job.as_bytes()).map_err(SettingsError::from)?;
        if job.is_some_and(|job| job.rejected.is_empty()) {
            return Ok(SettingsOutcome {
                changes: vec!["applied settings".to_owned()],
                warnings: Vec::new(),
                version,
            });
        }

        if change.dry_run {
            let (_, outcome) = self.prepare_change(&self.base_settings()?, change)?;
            return Ok(SettingsOutcome { version, ..outcome });
        }
        self.commit_settings(change.job, timeout, |base| self.prepare_change(base, change)).await
    }

    /// Puts an earlier version in force again, as a new version, with the origins that its parts had.
    ///
    /// # Errors
    /// When the history does not have it, or the change is not committed within `timeout`.
    pub async fn rollback_settings(
        &self,
        version: u64,
        by: &str,
        timeout: Duration,
    ) -> Result<SettingsOutcome, PutSettingsError> {
        self.commit_settings("", timeout, |base| {
            let all = history::versions(&base.tables, &base.meta)?;
            let Some(wanted) = all.iter().find(|row| row.version == version) else {
                return Err(unknown_version(version, &all));
            };

            let text = open_text(&self.keys(), &wanted.toml)?;
            let settings = self.parse_version(&base.meta, wanted)?;
            let mut warnings = settings::removal_warnings(&base.settings, &settings);
            warnings.extend(unread::warnings(&base.tables, &base.settings, &settings, SettingsOrigin::Site)?);
            let action = format!("{ROLLBACK_TO}version {version}");
            self.build_command(base, SettingsRevision { text, settings, warnings }, by, Some(action))
        })
        .await
    }

    /// The warnings about reads and the packet rate for the review of a rollback.
    pub fn rollback_warnings(&self, wanted: &SettingsVersion) -> Result<Vec<String>, SettingsError> {
        let base = self.base_settings()?;
        let settings = self.parse_version(&base.meta, wanted)?;
        Ok(unread::warnings(&base.tables, &base.settings, &settings, SettingsOrigin::Site)?)
    }

    /// Makes the networks and ports that the Web Admin chose the site's own, so that the site's credentials are
    /// offered there.
    ///
    /// # Errors
    /// When there are no settings, or the change is not committed within `timeout`.
    pub async fn adopt_settings(
        &self,
        by: &str,
        timeout: Duration,
    ) -> Result<SettingsOutcome, PutSettingsError> {
        self.commit_settings("", timeout, |base| {
            if base.meta.settings_index == 0 || base.is_unreadable {
                return Err(SettingsError::Refused(
                    "there are no settings: `quire settings apply FILE`".to_owned(),
                ));
            }

            self.build_command(base, base.in_force().adopt(), by, Some(ADOPT.to_owned()))
        })
        .await
    }

    /// The versions that are kept, oldest first, without their texts. The last one is in force.
    pub fn settings_history(&self) -> Result<Vec<SettingsVersion>, SettingsError> {
        let tables = self.view();
        let all = history::versions(&tables, &rows::meta(&tables)?)?;
        Ok(all.into_iter().map(|row| SettingsVersion { toml: String::new(), origins: None, ..row }).collect())
    }

    /// The warning for a found network that the Web Admin has accepted, if the site's credentials are withheld
    /// there.
    pub fn credential_note(&self, prefix: IpNet) -> Option<String> {
        let settings = self.settings().ok()??;
        credential_scope::found_network_warning(&self.view(), &settings, prefix).ok()?
    }

    /// The earlier versions, sealed with another generation of the cluster key.
    pub(crate) fn resealed_settings_history(
        &self,
        generation: u64,
    ) -> Result<Vec<SettingsVersion>, SettingsError> {
        let tables = self.view();
        let mut earlier = history::earlier_versions(&tables, &rows::meta(&tables)?)?;
        for row in &mut earlier {
            row.toml = reseal(&self.keys(), generation, &row.toml)?;
        }
        Ok(earlier)
    }

    /// The command for a file from the site that replaces whatever settings are in force when it is applied, with
    /// the changes in words. For tests and examples, which propose it themselves.
    ///
    /// # Errors
    /// When the file is invalid.
    pub fn seal_settings(&self, text: &str, by: &str) -> Result<(PutSettings, Vec<String>), SettingsError> {
        let change = SettingsChange { force: true, ..SettingsChange::new(text, by, SettingsOrigin::Site) };
        let (command, outcome) = self.prepare_change(&self.base_settings()?, change)?;
        Ok((PutSettings { base_index: None, ..command }, outcome.changes))
    }

    /// Replaces the settings by a file from the site, and returns the changes in words.
    ///
    /// # Errors
    /// As [`Cluster::change_settings`].
    pub async fn put_settings(
        &self,
        text: &str,
        by: &str,
        job: &str,
        timeout: Duration,
    ) -> Result<Vec<String>, PutSettingsError> {
        let change =
            SettingsChange { job, force: true, ..SettingsChange::new(text, by, SettingsOrigin::Site) };
        Ok(self.change_settings(change, timeout).await?.changes)
    }

    /// Waits until this node has applied `version`, which its author may have seen on another node. Returns the
    /// version in force.
    async fn wait_for_settings(&self, version: u64, timeout: Duration) -> Result<u64, SettingsError> {
        const MAX_WAIT: Duration = Duration::from_secs(1);
        let deadline = tokio::time::Instant::now() + timeout.min(MAX_WAIT);
        loop {
            let current = history::current_version(&rows::meta(&self.view())?);
            if current >= version || tokio::time::Instant::now() >= deadline {
                return Ok(current);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Proposes the command that `prepare` makes, and prepares it again if the settings or the cluster key
    /// changed meanwhile.
    async fn commit_settings(
        &self,
        job: &str,
        timeout: Duration,
        prepare: impl Fn(&BaseSettings) -> Result<(PutSettings, SettingsOutcome), SettingsError>,
    ) -> Result<SettingsOutcome, PutSettingsError> {
        let deadline = tokio::time::Instant::now() + timeout;
        loop {
            let (command, mut outcome) = prepare(&self.base_settings()?)?;
            let is_numbered = command.base_index.is_some();
            let command = command::Kind::PutSettings(command);
            let proposed = match job {
                "" => self.propose(command, timeout).await,
                job => self.propose_job(job, command, timeout).await,
            };

            match proposed {
                Ok(committed) => {
                    if !is_numbered {
                        outcome.version = committed.index;
                    }
                    return Ok(outcome);
                }
                Err(ProposeError::Rejected(why))
                    if rotation::is_transient_refusal(&why) && tokio::time::Instant::now() < deadline =>
                {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn base_settings(&self) -> Result<BaseSettings, SettingsError> {
        let tables = self.view();
        let meta = rows::meta(&tables)?;
        let (settings, is_unreadable) = match self.settings_of(&tables, &meta) {
            Err(SettingsError::Bad(_)) => (Arc::default(), true),
            result => (result?.unwrap_or_default(), false),
        };
        let text = if is_unreadable {
            Zeroizing::default()
        } else {
            open_text(&self.keys(), &settings_text::toml(&tables)?)?
        };

        let is_upgraded_site = history::is_upgraded_site(&tables, &meta)?;
        Ok(BaseSettings { tables, meta, text, settings, is_unreadable, is_upgraded_site })
    }

    fn prepare_change(
        &self,
        base: &BaseSettings,
        change: SettingsChange<'_>,
    ) -> Result<(PutSettings, SettingsOutcome), SettingsError> {
        let in_force = base.in_force();
        if let Some(edited) = change.base_version.filter(|edited| *edited != in_force.version) {
            return Err(SettingsError::Conflict { base: edited, current: in_force.version });
        }

        let SettingsChange { origin, merge, force, .. } = change;
        let is_site = origin == SettingsOrigin::Site;
        if base.is_unreadable
            && (merge || (!is_site && settings::has_site_sections(&settings_text::toml(&base.tables)?)))
        {
            let why = "the settings in force cannot be read: apply a complete file on site";
            return Err(SettingsError::Refused(why.to_owned()));
        }

        settings::check_size(change.text)?;
        let mut text = settings::normalize(change.text);
        if !settings::is_blank(&text) {
            // A sealed secret that cannot be opened here could never be used. The Web Admin may not supply sealed
            // secrets at all.
            let mut open_secret =
                |path: &str, sealed: &str| open(&self.keys(), path, sealed).ok().filter(|_| is_site);
            text = Zeroizing::new(settings::open_secrets(&text, &mut open_secret)?);
        }

        let file = SettingsFile { text: &text, origin, merge, force, is_edit: change.base_version.is_some() };
        let mut next = in_force.revise(file)?;
        next.warnings.extend(unread::warnings(&base.tables, &base.settings, &next.settings, origin)?);

        let zones = rows::members(&base.tables)?
            .into_iter()
            .filter(|member| !member.witness)
            .map(|member| member.zone);
        next.warnings
            .extend(next.settings.scope_warnings(Some(&zones.collect())).iter().map(ToString::to_string));
        next.warnings.extend(next.settings.networks_without_credential_warning());
        self.build_command(base, next, change.by, None)
    }

    /// Makes the command that puts `next` in force. `action` begins its description in the history.
    fn build_command(
        &self,
        base: &BaseSettings,
        next: SettingsRevision,
        by: &str,
        action: Option<String>,
    ) -> Result<(PutSettings, SettingsOutcome), SettingsError> {
        let tables = &base.tables;
        let meta = &base.meta;
        let old = &*base.settings;
        let new = &next.settings;
        let has_old = meta.settings_index > 0 && !base.is_unreadable;

        // Describe the change.
        let credential_warnings = credential_scope::credential_warnings(tables, new)?;
        let widens_credentials = old.withholds_more_than(new);
        let added = if has_old { old.added_addresses(new) } else { Vec::new() };
        let finds_more = old.needs_resweep(new) || widens_credentials;
        let sweep_again = base.is_unreadable || (has_old && finds_more);
        let mut changes = list_changes(old, new);
        let description = describe(action, &changes);
        changes.extend(notes(base, new, sweep_again)?);

        // Seal the secrets, unless the text is unchanged.
        let key_generation = rotation::current_generation(&rotation::row(tables)?);
        let toml = if has_old && *next.text == *base.text {
            settings_text::toml(tables)?
        } else {
            seal_text(&self.keys(), key_generation, &next.text)?
        };

        let credentials = if has_old {
            settings::kept_credential_numbers(&settings::credential_numbers(meta, old), old, new)
        } else {
            vec![0; new.snmp.len()]
        };
        let has_same_queries = has_old && old.queries_like(new) && !widens_credentials;

        let derived = put_settings::derived_fields(new);
        let pseudonym_key =
            if derived.mask == 0 { Vec::new() } else { cluster_key::random::<32>()?.to_vec() };

        let mut origins = new.provenance().encode();
        origins.pause = old.pause_after(new, by, clock::now());

        let command = PutSettings {
            toml,
            by: by.to_owned(),
            sweep_again,
            sweep_prefixes: added.iter().filter(|_| !sweep_again).map(ToString::to_string).collect(),
            key_generation,
            credentials,
            asks_like: if has_same_queries { meta.settings_index } else { 0 },
            pseudonym_key: pseudonym_key.into(),
            base_index: Some(meta.settings_index),
            what: description,
            origins: Some(origins),
            ..derived
        };

        let version =
            history::current_version(meta) + u64::from(history::is_new_version(tables, meta, &command)?);
        let warnings = [next.warnings, credential_warnings].concat();
        Ok((command, SettingsOutcome { changes, warnings, version }))
    }
}

/// The error for a rollback to a version that is not among the `kept` ones.
fn unknown_version(version: u64, kept: &[SettingsVersion]) -> SettingsError {
    let kept = match (kept.first(), kept.last()) {
        (Some(first), Some(last)) if first.version < last.version => {
            format!("versions {} to {}", first.version, last.version)
        }
        (Some(only), _) => format!("only version {}", only.version),
        (None, _) => "none".to_owned(),
    };
    SettingsError::Refused(format!(
        "there is no version {version} of the settings: `quire settings history` lists {kept}"
    ))
}

/// The differences between two versions of the settings, one a line.
fn list_changes(old: &Settings, new: &Settings) -> Vec<String> {
    let mut changes = old.changes(new);

    let adopted = old.adopted_in(new);
    if !adopted.is_empty() && new.has_site_credentials() {
        let adopted = settings::name_list(adopted);
        changes.push(format!("adopted from the Web Admin, so the site's credentials apply there: {adopted}"));
    }
    changes
}

/// The notes that follow the changes in an outcome.
fn notes(base: &BaseSettings, new: &Settings, sweep_again: bool) -> Result<Vec<String>, SettingsError> {
    let mut notes = base.settings.notes(new, &base.meta.upstream_mode);
    let warnings = segments::warnings(&rows::segments(&base.tables)?, &new.discovery);
    notes.extend(warnings.iter().map(|warning| format!("note: {warning}")));

    if base.is_unreadable {
        notes.push("note: the settings until now cannot be read, so they count as none".to_owned());
    }
    if sweep_again {
        notes.push(format!("note: {SWEPT_AGAIN}"));
    }
    Ok(notes)
}

/// A version's description in the history.
fn describe(action: Option<String>, changes: &[String]) -> String {
    let lines: Vec<&str> = action.iter().chain(changes).map(String::as_str).collect();
    let text = if lines.is_empty() { "no value changed".to_owned() } else { lines.join("; ") };
    match text.char_indices().nth(MAX_DESCRIPTION_CHARS) {
        Some((end, _)) => format!("{} …", &text[..end]),
        None => text,
    }
}
