//! Who added each webhook and mailbox of the alert rules, and who controls the mail relay.
//!
//! Invariant: a target that the Web Admin added becomes the site's only when the site names it in a merged file, or
//! writes out its secret. Until then it receives no more data than the Web Admin itself.

use std::collections::BTreeSet;

use quire_proto::message::severity::AlertSeverity;

use super::origins::WEB_ADMIN_ACTOR;
use super::{AlertRule, NotifyTarget, Provenance, Settings, SettingsOrigin};

/// The positions of the Web Admin's targets in [`Settings::targets`]. `None` if there are no targets, or no record.
pub(super) type RemotePositions = Option<BTreeSet<u32>>;

impl Settings {
    /// The webhooks and mailboxes of all rules in the order of the text, then the default ones, and then the recipients'.
    pub fn targets(&self) -> impl Iterator<Item = &NotifyTarget> {
        let of_rules = self.alerts.iter().flat_map(|rule| &rule.notify);
        let of_recipients = self.recipients.iter().flat_map(|recipient| &recipient.notify);
        of_rules
            .chain(&self.default_targets)
            .chain(of_recipients)
            .filter(|target| **target != NotifyTarget::Upstream)
    }

    /// The list that has a rule's webhooks and mailboxes. A rule that names only the Web Admin gets the default ones,
    /// so the site's staff still hear of a built-in rule that the dealer has replaced.
    pub fn targets_of<'a>(&'a self, rule: &'a AlertRule) -> &'a [NotifyTarget] {
        let uses_defaults = rule.builtin.is_some() || rule.notify == [NotifyTarget::Upstream];
        if uses_defaults { &self.default_targets } else { &rule.notify }
    }

    /// The targets of the recipients that have chosen this rule.
    pub fn recipient_targets(&self, rule: &str, severity: AlertSeverity) -> Vec<&NotifyTarget> {
        let choosing = self.recipients.iter().filter(|recipient| recipient.gets(rule, severity));
        choosing.flat_map(|recipient| &recipient.notify).collect()
    }

    /// Whether a rule or `[alerts]` names this target. It then has not chosen its alerts.
    pub fn is_in_notify_list(&self, target: &NotifyTarget) -> bool {
        self.default_targets.contains(target) || self.alerts.iter().any(|rule| rule.notify.contains(target))
    }

    /// Whether a webhook gets many alerts in one request. One that a rule or `[alerts]` names keeps its form.
    pub fn is_grouped(&self, target: &NotifyTarget) -> bool {
        !self.is_in_notify_list(target)
            && self.recipients.iter().any(|recipient| recipient.grouped && recipient.notify.contains(target))
    }

    /// The positions of the targets that `selects` picks. `None` if there are no targets.
    pub(super) fn target_positions(&self, selects: impl Fn(&NotifyTarget) -> bool) -> RemotePositions {
        self.targets().next()?;

        let selected = self.targets().zip(0..).filter(|(target, _)| selects(target));
        Some(selected.map(|(_, position)| position).collect())
    }

    /// Whether the Web Admin added this target. If the provenance does not record the targets, it is assumed that it
    /// did.
    fn is_remote_target(&self, target: &NotifyTarget) -> bool {
        let Some(provenance) = &self.provenance else { return false };
        let is_listed =
            |position: u32| provenance.remote_targets.as_ref().is_none_or(|all| all.contains(&position));
        self.targets().zip(0..).any(|(other, position)| other == target && is_listed(position))
    }

    fn has_remote_relay(&self) -> bool {
        self.provenance.as_ref().is_some_and(|provenance| provenance.remote_relay)
    }

    /// Whether the relay's password or client secret was entered on site; `None` without a login.
    pub(super) fn is_site_mail_login(&self) -> Option<bool> {
        let mail = self.mail.as_ref().filter(|mail| mail.login.is_some())?;
        let path = if mail.oauth.is_some() { "mail[1].client_secret" } else { "mail[1].password" };
        Some(self.is_site_secret(path))
    }

    /// Whether a target gets only masked text and nothing about hidden devices. This includes every mailbox if the Web
    /// Admin chose the relay or the account there, because it can then read the mail.
    pub fn masks_for(&self, target: &NotifyTarget) -> bool {
        let web_admin_reads_mail = || self.has_remote_relay() || self.is_site_mail_login() == Some(false);
        self.is_remote_target(target) || matches!(target, NotifyTarget::Mail(_)) && web_admin_reads_mail()
    }

    /// Whether the server that receives a target's notifications must have a public address.
    pub fn needs_public_address(&self, target: &NotifyTarget) -> bool {
        let is_remote = match target {
            NotifyTarget::Mail(_) => self.has_remote_relay(),
            _ => self.is_remote_target(target),
        };
        is_remote && !self.remote.private_targets
    }

    /// The Web Admin's targets in `next`, which replaces these settings. `is_named` picks those that the author named.
    pub(super) fn remote_targets_after(
        &self,
        next: &Settings,
        origin: SettingsOrigin,
        is_named: impl Fn(&NotifyTarget) -> bool,
    ) -> RemotePositions {
        next.target_positions(|target| match origin {
            SettingsOrigin::WebAdmin => {
                self.is_remote_target(target) || self.targets().all(|known| known != target)
            }
            SettingsOrigin::Site => self.is_remote_target(target) && !is_named(target),
        })
    }

    /// Whether these were stored at cluster version 9, which did not record who added their targets.
    pub fn lacks_target_origins(&self) -> bool {
        let is_unrecorded = |provenance: &Provenance| provenance.remote_targets.is_none();
        self.targets().next().is_some() && self.provenance.as_ref().is_some_and(is_unrecorded)
    }

    /// Infers the missing record of targets from the previous version: a new target belongs to the author `by`.
    #[must_use]
    pub fn with_target_origins(mut self, previous: &Settings, by: &str) -> Settings {
        let origin =
            if by.starts_with(WEB_ADMIN_ACTOR) { SettingsOrigin::WebAdmin } else { SettingsOrigin::Site };
        let inferred = previous.remote_targets_after(&self, origin, |_| false);

        if let Some(provenance) = &mut self.provenance
            && provenance.remote_targets.is_none()
        {
            provenance.remote_targets = inferred;
        }
        self
    }
}
