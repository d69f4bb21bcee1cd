//! Computation of the next settings from those in force and a file: masked secrets, merging, and the limits on
//! what the Web Admin may change.
//!
//! Invariant: settings from the Web Admin leave `[remote]` and `[privacy]` as they are, and never move a
//! password or community that was entered on site to another segment, zone or mail relay.

use std::collections::BTreeSet;

use ipnet::IpNet;
use quire_proto::message::settings_note::{ALL_SEGMENTS, FILE_REPLACES};
use toml::de::DeTable;
use toml_edit::DocumentMut;
use zeroize::Zeroizing;

use super::masked::{UnmaskedText, garbled_text_warnings, unmask};
use super::merge::{is_blank, merge, only_sections, parse_document};
use super::origins::{Provenance, SettingsOrigin, SiteChoices, secret_paths, subtract};
use super::remote::SITE_SECTIONS;
use super::secrets::secrets;
use super::targets::RemotePositions;
use super::{
    AlertRule, BadSettings, HttpLogin, MAX_LISTED_PROBLEMS, MailSettings, MailTls, NotifyTarget, Settings,
    SettingsProblem, SnmpEntry, credentials, pause,
};
use crate::condition::field::Field;
use crate::settings;

/// The settings in force.
#[derive(Clone, Copy)]
pub struct SettingsInForce<'a> {
    /// With the secrets in clear.
    pub text: &'a str,
    /// The parsed `text`.
    pub settings: &'a Settings,
    /// The version number in the history.
    pub version: u64,
    /// The committed version of the cluster.
    pub cluster_version: u32,
    /// Whether the site had settings under release 0.1.0. If so, jobs may lift its `exclude` and `hide` until it has a
    /// `[remote]` section.
    pub is_upgraded_site: bool,
}

/// A file to apply.
#[derive(Clone, Copy)]
pub struct SettingsFile<'a> {
    /// Its secrets are in clear or masked.
    pub text: &'a str,
    /// Who sent it.
    pub origin: SettingsOrigin,
    /// Whether it is merged into the settings in force instead of replacing them.
    pub merge: bool,
    /// Whether an empty file is accepted.
    pub force: bool,
    /// Whether it is an edited copy of the settings in force, and so repeats choices that its author did not make.
    pub is_edit: bool,
}

/// The next settings.
pub struct SettingsRevision {
    /// With the secrets in clear.
    pub text: Zeroizing<String>,
    /// The parsed `text`, with its provenance.
    pub settings: Settings,
    /// Warnings for the file's author.
    pub warnings: Vec<String>,
}

/// Why a file is not applied.
#[derive(Debug, thiserror::Error)]
pub enum RevisionError {
    /// It has mistakes.
    #[error(transparent)]
    Bad(#[from] BadSettings),
    /// It is probably an accident.
    #[error("{0}")]
    Refused(String),
    /// The Web Admin may not make this change.
    #[error("{0}")]
    Denied(String),
}

impl SettingsInForce<'_> {
    /// Computes the settings that result from applying a file. An error gives the reason and the fix.
    pub fn revise(&self, file: SettingsFile<'_>) -> Result<SettingsRevision, RevisionError> {
        if is_blank(file.text) && !file.force {
            let effect =
                if file.merge { "add nothing" } else { "remove all networks, credentials and rules" };
            return Err(RevisionError::Refused(format!(
                "the file is empty, and would {effect}: check that it is the right one, or add --force"
            )));
        }
        super::check_size(file.text)?;
        Settings::check_encoding(file.text, self.text)?;

        let unmasked = unmask(file.text, self.text, self.version)?;

        let mut next = self.validate(&unmasked.text, file.merge)?;
        if file.origin == SettingsOrigin::WebAdmin {
            self.keep_site_sections(&mut next)?;
            self.keep_site_lists(&mut next)?;
            self.keep_site_pause(&mut next)?;
            self.check_masked_conditions(&next.settings)?;
        }

        next.settings.provenance = Some(self.provenance_after(file, &unmasked, &next)?);
        self.check_site_passwords(file, &next.settings)?;
        if file.origin == SettingsOrigin::WebAdmin {
            self.check_site_scopes(&next.settings)?;
        }

        next.warnings.extend(super::literal_secret_warnings(file.text));
        next.warnings.extend(garbled_text_warnings(&next.text));
        next.warnings.extend(removal_warnings(self.settings, &next.settings));
        Ok(next)
    }

    /// These settings, with the Web Admin's networks and ports as the site's own choice.
    pub fn adopt(&self) -> SettingsRevision {
        let provenance =
            Provenance { site: SiteChoices::of(self.settings), ..self.settings.provenance().into_owned() };
        let settings = Settings { provenance: Some(provenance), ..self.settings.clone() };
        SettingsRevision { text: Zeroizing::new(self.text.to_owned()), settings, warnings: Vec::new() }
    }

    /// Merges if asked to, and parses. A mistake that only new files are checked for is tolerated if the
    /// settings in force have it, so that it does not block unrelated changes.
    fn validate(&self, file: &str, is_merge: bool) -> Result<SettingsRevision, BadSettings> {
        let problems_of = |text: &str| {
            Settings::parse_new_at(text, self.cluster_version).err().map_or_else(Vec::new, |bad| bad.problems)
        };
        let text = Zeroizing::new(if is_merge { merge(self.text, file)? } else { file.to_owned() });

        let found = match Settings::parse_new_at(&text, self.cluster_version) {
            Ok(settings) => return Ok(SettingsRevision { settings, text, warnings: Vec::new() }),
            Err(bad) => bad.problems,
        };
        let known = problems_of(self.text);
        let is_known = |problem: &SettingsProblem| known.iter().any(|known| known.reason == problem.reason);
        let (tolerated, mut problems): (Vec<_>, Vec<_>) = found.into_iter().partition(is_known);

        if is_merge && !problems.is_empty() {
            problems.truncate(MAX_LISTED_PROBLEMS);
            problems = relocate(problems, problems_of(file));
        }
        if !problems.is_empty() {
            return Err(BadSettings { problems });
        }

        let warning = |problem: SettingsProblem| format!("as before, {}: {}", problem.key, problem.reason);
        let warnings = tolerated.into_iter().map(warning).collect();
        Ok(SettingsRevision { settings: Settings::parse(&text)?, text, warnings })
    }

    /// Refuses a change of the site's own sections, and copies them where the file leaves them out.
    fn keep_site_sections(&self, next: &mut SettingsRevision) -> Result<(), RevisionError> {
        let before = self.settings;
        let after = &next.settings;
        let file = parse_document(&next.text)?;

        let is_changed = [
            before.remote != after.remote,
            before.privacy != after.privacy,
            before.update.differs_from(&after.update),
            before.exposure != after.exposure,
            before.remove_after_ms != after.remove_after_ms,
        ];
        for (section, is_changed) in SITE_SECTIONS.into_iter().zip(is_changed) {
            if is_changed && file.contains_key(section) {
                return Err(RevisionError::Denied(format!(
                    "only the site can change [{section}]: leave the section out, or ask the site's administrator"
                )));
            }
        }

        let missing: Vec<&str> =
            SITE_SECTIONS.into_iter().filter(|section| !file.contains_key(section)).collect();
        let kept = only_sections(self.text, &missing)?;
        if !kept.is_empty() {
            next.add(&kept.to_string())?;
        }
        Ok(())
    }

    /// Refuses a new condition on a masked field: whether it raises an alert would reveal the value.
    fn check_masked_conditions(&self, next: &Settings) -> Result<(), RevisionError> {
        let mask = self.settings.privacy.withheld();
        let is_new =
            |rule: &&AlertRule| self.settings.alerts.iter().all(|old| old.condition != rule.condition);

        for rule in next.alerts.iter().filter(is_new) {
            if let Some(field) = rule.condition.masked_field(&mask).map(Field::name) {
                return Err(RevisionError::Denied(format!(
                    "the rule \"{}\" uses {field}, which the site keeps private: ask the site's administrator to set this rule",
                    rule.name
                )));
            }
        }
        Ok(())
    }

    /// Puts back what the site set in `exclude` and `hide`, unless `[remote]` lets the Web Admin lift it.
    fn keep_site_lists(&self, next: &mut SettingsRevision) -> Result<(), BadSettings> {
        let remote = &self.settings.remote;
        let is_protected_by_default = !remote.is_set && !self.is_upgraded_site;

        let provenance = self.settings.provenance();
        let site = &provenance.site;
        let before = &self.settings.discovery;
        let after = next.settings.discovery.clone();

        for (key, may_lift, own, before, after) in [
            ("exclude", remote.may_lift_exclude, &site.exclude, &before.exclude, &after.exclude),
            ("hide", remote.may_lift_hide, &site.hide, &before.hide, &after.hide),
        ] {
            // The site's own entries that are still in force, and those of them that `after` drops.
            let in_force = subtract(own, &subtract(own, before));
            let lifted: Vec<String> = subtract(&in_force, after).iter().map(IpNet::to_string).collect();

            if (is_protected_by_default || !may_lift) && !lifted.is_empty() {
                next.add(&format!("[discovery]\n{key} = {lifted:?}\n"))?;
                // The Web Admin is not told which addresses are hidden.
                let kept = if key == "hide" { "its entries".to_owned() } else { settings::name_list(lifted) };
                next.warnings.push(format!(
                    "discovery.{key} keeps {kept}: the site set that, and its [remote] may_lift does not list \"{key}\""
                ));
            }
        }
        Ok(())
    }

    /// Refuses to lift the site's own pause, and puts it back where the file leaves it out.
    fn keep_site_pause(&self, next: &mut SettingsRevision) -> Result<(), RevisionError> {
        if next.settings.discovery.paused || !self.settings.pause().is_some_and(pause::is_on_site) {
            return Ok(());
        }

        let why = "the search was paused on site, and only the site's administrator can resume it";
        if pause::is_named_in(&parse_document(&next.text)?) {
            return Err(RevisionError::Denied(why.to_owned()));
        }

        next.warnings.push(why.to_owned());
        Ok(next.add(pause::settings_text(true))?)
    }

    /// Works out which parts of the `next` settings come from the Web Admin, and what the site has chosen.
    fn provenance_after(
        &self,
        file: SettingsFile<'_>,
        unmasked: &UnmaskedText,
        next: &SettingsRevision,
    ) -> Result<Provenance, BadSettings> {
        let is_remote = file.origin == SettingsOrigin::WebAdmin;
        let before = self.settings.provenance();
        let merged = match file.merge {
            true => parse_document(&unmasked.text)?,
            false => DocumentMut::new(),
        };
        let is_new_relay =
            login_destination(self.settings.mail.as_ref()) != login_destination(next.settings.mail.as_ref());
        let remote_targets = self.next_remote_targets(file.origin, &merged, unmasked, &next.settings)?;

        let is_complete_site_file = !(is_remote || file.merge || file.is_edit || unmasked.has_kept);
        if is_complete_site_file {
            // The output of `settings show` repeats a relay without a login, which the site never chose.
            let remote_relay =
                before.remote_relay && !is_new_relay && next.settings.is_site_mail_login().is_none();
            return Ok(Provenance {
                remote_relay,
                remote_targets,
                ..Provenance::all_from_site(&next.settings)
            });
        }

        // A secret is the Web Admin's if it supplied that value, earlier or in this file.
        let stored = DeTable::parse(self.text).map_err(|error| super::syntax_error(self.text, &error))?;
        let supplied = secrets(stored.get_ref())
            .into_iter()
            .filter(|secret| before.remote_secrets.contains(&secret.path));
        let mut remote_values: BTreeSet<&str> = supplied.map(|secret| secret.value).collect();
        if is_remote {
            remote_values.extend(unmasked.typed.iter().map(String::as_str));
        }
        let remote_secrets = secret_paths(&next.text, |_, value| remote_values.contains(value));

        let names_relay = merged.get("mail").is_some_and(|mail| mail.get("relay").is_some());
        let is_remote_relay = match is_remote {
            true => before.remote_relay || is_new_relay,
            false => before.remote_relay && !is_new_relay && !names_relay,
        };
        let remote_relay = is_remote_relay && next.settings.mail.is_some();

        let named = only_sections(&merged.to_string(), &["discovery", "http"])?;
        let site = match is_remote {
            true => before.site.clone(),
            false => before.site.after_edit(self.settings, &next.settings, &named),
        };

        // The site takes over the Web Admin's pause by naming it.
        let pause = before.pause.clone().filter(|_| is_remote || !pause::is_named_in(&merged));

        Ok(Provenance { remote_secrets, remote_relay, remote_targets, site, pause })
    }

    /// The Web Admin's notification targets in `next`. The file names a target if one of its `merged` rules has it, or
    /// if it writes out the webhook's secret.
    fn next_remote_targets(
        &self,
        origin: SettingsOrigin,
        merged: &DocumentMut,
        unmasked: &UnmaskedText,
        next: &Settings,
    ) -> Result<RemotePositions, BadSettings> {
        let rules_text = only_sections(&merged.to_string(), &["alert", "alerts", "recipient"])?.to_string();
        let rules = Settings::parse(&rules_text).unwrap_or_default();
        let is_typed = |url: &str| {
            let after_host = url.splitn(4, ['/', '?', '#']).nth(3);
            after_host.is_some_and(|secret| unmasked.typed.iter().any(|typed| typed == secret))
        };

        Ok(self.settings.remote_targets_after(next, origin, |target| {
            rules.targets().any(|named| named == target)
                || matches!(target, NotifyTarget::Webhook { url, .. } if is_typed(url.expose()))
        }))
    }

    /// Refuses settings that would send a password from the site to a relay or segment that the Web Admin chose.
    fn check_site_passwords(&self, file: SettingsFile<'_>, next: &Settings) -> Result<(), RevisionError> {
        if next.is_site_mail_login() == Some(true) && next.provenance().remote_relay {
            let uses_oauth = next.mail.as_ref().is_some_and(|mail| mail.oauth.is_some());
            let key = if uses_oauth { "client_secret" } else { "password" };
            return Err(match file.origin {
                SettingsOrigin::WebAdmin => RevisionError::Denied(format!(
                    "mail.{key} was entered on site, and is not sent to another relay: send a {key} for the \
                     new relay with it"
                )),
                SettingsOrigin::Site => RevisionError::Refused(format!(
                    "the Web Admin chose mail.relay, so a {key} from the site is not sent there: to confirm \
                     the relay, merge a file that has both `relay` and `{key}` in [mail]"
                )),
            });
        }

        let was_allowed = |login: &HttpLogin| {
            self.settings.http_logins.iter().any(|before| {
                let fits_zone = before.zone == login.zone || before.zone == quire_proto::id::ANY_ZONE;
                before.password == login.password && fits_zone && before.segment.contains(&login.segment)
            })
        };
        if file.origin == SettingsOrigin::WebAdmin
            && let Some((index, _)) = next.site_logins().find(|(_, login)| !was_allowed(login))
        {
            return Err(RevisionError::Denied(format!(
                "http_login[{}].password was entered on site, and is not offered in another network or \
                 zone: write the password itself",
                index + 1
            )));
        }
        Ok(())
    }

    /// Refuses settings that would send an SNMP secret from the site beyond the scopes that it has now.
    fn check_site_scopes(&self, next: &Settings) -> Result<(), RevisionError> {
        for (index, entry) in next.snmp.iter().enumerate() {
            // Each secret is checked alone, because the mask can put it into an entry with other keys.
            for (key, secret) in entry.credential.secrets() {
                let path = format!("snmp[{}].{key}", index + 1);
                let has_secret = |before: &&SnmpEntry| before.credential.secrets().contains(&(key, secret));
                let scopes = self.settings.snmp.iter().filter(has_secret).map(|before| &before.scope);

                if next.is_site_credential(index)
                    && next.is_site_secret(&path)
                    && !entry.scope.is_within(scopes)
                {
                    return Err(RevisionError::Denied(format!(
                        "{path} was entered on site, and is not offered in another network or zone: write the secret itself"
                    )));
                }
            }
        }
        Ok(())
    }
}

impl SettingsRevision {
    fn add(&mut self, addition: &str) -> Result<(), BadSettings> {
        self.text = Zeroizing::new(merge(&self.text, addition)?);
        self.settings = Settings::parse(&self.text)?;
        Ok(())
    }
}

/// The mail settings that decide where the mail login is sent.
#[derive(PartialEq)]
struct LoginDestination<'a> {
    host: &'a str,
    port: u16,
    tls: MailTls,
    token_url: Option<&'a str>,
}

fn login_destination(mail: Option<&MailSettings>) -> Option<LoginDestination<'_>> {
    let mail = mail?;
    let token_url = mail.oauth.as_ref().map(|oauth| oauth.token_url.as_str());
    Some(LoginDestination { host: &mail.host, port: mail.port, tls: mail.tls, token_url })
}

/// Moves each problem of the merged settings to its line in the user's file, if the file alone has the same problem.
fn relocate(merged: Vec<SettingsProblem>, mut in_file: Vec<SettingsProblem>) -> Vec<SettingsProblem> {
    let mut relocate =
        |problem: SettingsProblem| match in_file.iter().position(|own| own.reason == problem.reason) {
            Some(index) => in_file.remove(index),
            None => {
                let reason =
                    format!("{} (this line is in the settings as merged, not in the file)", problem.reason);
                SettingsProblem { reason, ..problem }
            }
        };

    let mut problems: Vec<SettingsProblem> = merged.into_iter().map(&mut relocate).collect();
    problems.sort_by_key(|problem| problem.line);
    problems
}

/// Warns of a change that removes all segments, all credentials of a kind, or all limits on the Web Admin.
pub fn removal_warnings(before: &Settings, after: &Settings) -> Vec<String> {
    let has_credentials =
        |settings: &Settings| !settings.snmp.is_empty() && settings.snmp != credentials::defaults();
    let lost = [
        (ALL_SEGMENTS, !before.discovery.segments.is_empty() && after.discovery.segments.is_empty()),
        ("all SNMP credentials", has_credentials(before) && !has_credentials(after)),
        ("all web logins", !before.http_logins.is_empty() && after.http_logins.is_empty()),
        ("all denials of [remote]", !before.remote.deny.is_empty() && after.remote.deny.is_empty()),
        ("all masks of [privacy]", !before.privacy.words().is_empty() && after.privacy.words().is_empty()),
    ];

    let warning = |(what, _)| {
        format!(
            "this removes {what}{FILE_REPLACES}. To add to them, use --merge; \
             `quire settings history` and `quire settings rollback` on site undo a change"
        )
    };
    lost.into_iter().filter(|(_, is_lost)| *is_lost).map(warning).collect()
}

/// Whether stored settings have a section that only the site may change. Their secrets may be sealed.
pub fn has_site_sections(text: &str) -> bool {
    only_sections(text, &SITE_SECTIONS).is_ok_and(|sections| !sections.is_empty())
}

/// The most networks that one warning names.
const MAX_NAMED: usize = 8;

/// Joins the first few names, and says how many more there are.
pub fn name_list(mut names: Vec<String>) -> String {
    let more = names.split_off(names.len().min(MAX_NAMED)).len();
    if more == 0 { names.join(", ") } else { format!("{} and {more} more", names.join(", ")) }
}

#[cfg(test)]
mod tests;
