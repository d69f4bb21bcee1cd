//! A site and its link, as listings show them. Doc comments become OpenAPI descriptions.

use std::collections::BTreeMap;

use quire_web::{counted, grouped};
use serde::Serialize;

use crate::model::{SiteKey, SiteState};

/// Why a site's readings do not arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, utoipa::ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SiteFault {
    /// Its certificate expired while it was disconnected.
    CertificateExpired,
    /// Refused, because a copy of it or a recovered cluster has reported since.
    Superseded,
    /// Refused, because it runs a release that this Web Admin does not understand.
    NewerRelease,
    /// Refused, because it runs a release before 0.3.0.
    OlderRelease,
    /// Refused, because the certificate is that of another cluster, another node or a removed one.
    WrongCertificate,
    /// Refused, because a message is invalid.
    BadData,
    /// The Web Admin's database fails to store its messages.
    NotStored,
    /// It connects and has pending readings, but sends none.
    Stuck,
    /// None of its nodes can read printers.
    NotCollecting,
    /// It searches no network.
    NoNetworks,
}

impl SiteFault {
    fn label(self) -> &'static str {
        match self {
            Self::CertificateExpired => "certificate expired",
            Self::Superseded
            | Self::NewerRelease
            | Self::OlderRelease
            | Self::WrongCertificate
            | Self::BadData => "refused",
            Self::NotStored | Self::Stuck | Self::NotCollecting => "stuck",
            Self::NoNetworks => "no networks",
        }
    }
}

/// A site.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
pub struct SiteLine {
    /// The site's id, as in its certificates.
    pub id: String,
    /// The site's name.
    #[serde(rename = "site")]
    pub name: String,
    /// `waiting` for its cluster to use the code, `enrolled` or `revoked`.
    #[schema(value_type = String)]
    pub state: SiteState,
    /// The cluster's name.
    pub cluster: Option<String>,
    /// True while it is connected.
    pub connected: bool,
    /// Its last reported mode: `service` (always connected) or `normal` (check-ins).
    pub mode: Option<&'static str>,
    /// True if it missed a check-in or lost its permanent connection, so that its state is unknown.
    pub overdue: bool,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub created_at: String,
    /// When its unused enrolment code expires.
    #[schema(format = DateTime)]
    pub code_expires_at: Option<String>,
    /// When its cluster used the code.
    #[schema(format = DateTime)]
    pub enrolled_at: Option<String>,
    /// When its last message arrived.
    #[schema(format = DateTime)]
    pub last_message: Option<String>,
    /// The version of the node that last connected.
    pub version: Option<String>,
    /// The highest connection epoch accepted from it.
    pub epoch: Option<u64>,
    /// The sequence number of the last entry received from it.
    pub through: Option<u64>,
    /// Cluster members at the last check-in.
    pub members: Option<u64>,
    /// The members that were online at the last check-in.
    pub alive: Option<u64>,
    /// Entries not yet uploaded at the last check-in.
    pub pending: Option<u64>,
    /// The offset of its clock from the Web Admin's, such as `2 h behind`. Absent if they agree.
    pub clock: Option<String>,
    /// The number of devices, without expired and replaced ones.
    pub devices: u64,
    /// The devices that have a successor, and are listed until they expire or the site retires them.
    pub replaced: u64,
    /// The number of readings received, including old ones that were since deleted.
    pub readings: u64,
    /// The name of the customer that owns it.
    pub customer: String,
    /// Managed devices that are offline or were not read for three days.
    pub silent: u64,
    /// The number of nodes that run each version, where the site reports that.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub node_versions: BTreeMap<String, u64>,
    /// Whether it last connected with release 0.1.0, which is now refused.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub earlier_release: bool,
    /// What needs attention, in words. Empty if nothing does.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
    /// Why its readings do not arrive, where more is known than that it is overdue.
    pub fault: Option<SiteFault>,
    /// The Web Admin was restored, and the site has not sent all its readings again yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub catching_up: bool,
    /// When two copies of one of its nodes were last seen, until that is dismissed.
    #[schema(format = DateTime)]
    pub copies_seen_at: Option<String>,
    /// When it reported older settings than before, until that is dismissed.
    #[schema(format = DateTime)]
    pub settings_lost_at: Option<String>,
    /// Where it reaches the Web Admin.
    pub web_admin_address: Option<String>,
    /// The address to which it moves once that works.
    pub next_web_admin_address: Option<String>,
    /// The site's database key, which stays the same when the site is enrolled again.
    #[serde(skip)]
    pub key: SiteKey,
    /// The name in lower case.
    #[serde(skip)]
    pub folded: String,
}

impl SiteLine {
    /// Whether the site is enrolled and not overdue, so that its last report still holds.
    pub fn is_alive(&self) -> bool {
        self.state == SiteState::Enrolled && !self.overdue
    }

    /// Whether its readings arrive.
    pub fn is_reporting(&self) -> bool {
        self.is_alive() && self.fault.is_none() && !self.catching_up
    }

    /// The site's fault. A fault that the site reported itself is out of date once the site is overdue.
    pub fn current_fault(&self) -> Option<SiteFault> {
        use SiteFault::{NoNetworks, NotCollecting, Stuck};
        self.fault.filter(|fault| !(self.overdue && matches!(fault, Stuck | NotCollecting | NoNetworks)))
    }

    /// How many of its nodes were offline at the last check-in; 0 if that is out of date.
    pub(crate) fn nodes_down(&self) -> u64 {
        let down = self.members.zip(self.alive).map_or(0, |(members, alive)| members.saturating_sub(alive));
        if self.is_alive() { down } else { 0 }
    }

    /// The state of the site's connection as pages show it, and its CSS class. A site with a problem is never green.
    pub fn connection(&self) -> (&'static str, &'static str) {
        if let Some(fault) = self.current_fault() {
            return (fault.label(), "bad");
        }

        let tone = if self.problems.is_empty() { "good" } else { "warn" };
        match self.state {
            SiteState::Revoked => ("revoked", "off"),
            SiteState::Waiting if self.problems.is_empty() => ("not yet connected", "warn"),
            SiteState::Waiting => ("connection string expired", "bad"),
            _ if self.connected => ("connected", tone),
            _ if self.overdue => ("overdue", "bad"),
            _ if self.checks_in() => ("checked in", tone),
            _ => ("not connected", "off"),
        }
    }

    /// Its problems other than the one that [`Self::connection`] names.
    pub fn other_problems(&self) -> Vec<&str> {
        self.problems.iter().map(String::as_str).filter(|problem| *problem != self.connection().0).collect()
    }

    pub(crate) fn find_problems(&self, is_code_expired: bool) -> Vec<String> {
        if self.state == SiteState::Revoked {
            return Vec::new();
        }

        let of = |part: u64, whole: u64, thing| format!("{} of {}", grouped(&part), counted(&whole, thing));
        let down = self.nodes_down();
        let members = self.members.unwrap_or(0);
        let problems = [
            (self.state == SiteState::Waiting && is_code_expired)
                .then(|| "connection string expired".to_owned()),
            self.overdue.then(|| "overdue".to_owned()),
            self.current_fault().map(|fault| fault.label().to_owned()),
            self.catching_up.then(|| "catching up after a restore".to_owned()),
            self.copies_seen_at.as_ref().map(|_| "two copies seen".to_owned()),
            self.settings_lost_at.as_ref().map(|_| "lost settings".to_owned()),
            (down > 0).then(|| format!("{} offline", of(down, members, "collector"))),
            (self.silent > 0).then(|| format!("{} silent", of(self.silent, self.devices, "printer"))),
            self.clock.as_ref().map(|offset| format!("clock {offset}")),
        ];

        problems.into_iter().flatten().collect()
    }

    /// Whether the site connects only for check-ins, and not permanently.
    pub fn checks_in(&self) -> bool {
        self.mode == Some("normal")
    }
}

/// A site's open connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, utoipa::ToSchema)]
pub struct LinkLine {
    /// The site's name.
    pub site: String,
    /// The name of the node that holds it.
    pub node: String,
    /// The connection's epoch. A connection with a higher one replaces it.
    pub epoch: u64,
    /// `normal` or `service`.
    pub mode: String,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub since: String,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub last_message: String,
}
