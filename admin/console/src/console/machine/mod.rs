//! The header and the tabs of a machine's page.
//!
//! `site::device` has the tabs with what a collector reports, `billing::meters` the typed meters, `billing::machines` the contract,
//! and `notes` the service notes. A machine that no collector reports has only the last three.

mod notes;

use quire_admin::billing::machine::notes::{ServiceNoteLine, service_notes};
use quire_admin::billing::manual_devices::is_manual;
use quire_admin::billing::typed_meters::MeteredDevice;
use quire_admin::fleet::silence::why_silent;
use quire_admin::model::href::device_href;
use quire_admin::model::{DeviceLine, SiteKey};
use quire_admin::store::device_query::DeviceQuery;
use quire_web::JsonRow;
use serde_json::json;

pub(super) use self::notes::routes;
use crate::console::job_view::FollowedJob;
use crate::console::pages::find_device;
use crate::console::site::SiteHeader;
use crate::console::{AdminCaller, PageError, PageFrame, TabLink};

/// A tab of a machine's page.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MachineTab {
    Overview,
    Supplies,
    History,
    Activity,
    Notes,
    Meters,
    Contract,
}

impl MachineTab {
    /// The suffix of the tab's URL after that of the device, and the tab's label.
    fn link(self) -> (&'static str, &'static str) {
        match self {
            MachineTab::Overview => ("", "Overview"),
            MachineTab::Supplies => ("?tab=supplies", "Supplies"),
            MachineTab::History => ("?tab=history", "History"),
            MachineTab::Activity => ("?tab=activity", "Activity"),
            MachineTab::Notes => ("/notes", "Notes"),
            MachineTab::Meters => ("/meters", "Typed meters"),
            MachineTab::Contract => ("/machine", "Contract"),
        }
    }

    pub(super) fn href(self, site: &str, device: &str) -> String {
        device_href(site, device) + self.link().0
    }
}

/// What `machine/page.html` shows above every tab.
pub(super) struct MachineHeader {
    /// The site's header. Its buttons lead back to the current tab.
    pub(super) head: SiteHeader,
    pub(super) tab: MachineTab,
    pub(super) id: String,
    /// The link to the first tab.
    pub(super) href: String,
    /// Only the model and the serial number, unless the device is reported.
    pub(super) device: JsonRow,
    pub(super) is_reported: bool,
    pub(super) why_silent: Option<String>,
    /// The name of the printer that has replaced it, if one has.
    pub(super) successor: String,
    pub(super) notes: Vec<ServiceNoteLine>,
}

impl MachineHeader {
    /// The header of a device that the site's current collectors report.
    pub(super) async fn reported(
        caller: &AdminCaller,
        head: SiteHeader,
        device: &DeviceLine,
        tab: MachineTab,
    ) -> Result<Self, PageError> {
        let why_silent = why_silent(device, &head.site, &caller.store.zone());
        let successor = Self::successor_name(caller, device).await?;
        let header = Self::new(caller, head, device.key, &device.id, tab).await?;
        Ok(MachineHeader { device: JsonRow::of(device), is_reported: true, why_silent, successor, ..header })
    }

    async fn successor_name(caller: &AdminCaller, device: &DeviceLine) -> Result<String, PageError> {
        let Some(id) = device.replaced_by.clone() else { return Ok(String::new()) };
        let query =
            DeviceQuery { site: Some(device.site.clone()), id: Some(id), limit: 1, ..DeviceQuery::default() };
        Ok(JsonRow::of(&caller.store.devices(&query).await?.first()).successor_name())
    }

    /// The header of any device: also a manual one, or one that only a replaced collector reported.
    pub(super) async fn load(
        caller: &AdminCaller,
        device: &MeteredDevice,
        tab: MachineTab,
        followed: &FollowedJob,
    ) -> Result<Self, PageError> {
        let head = Box::pin(SiteHeader::load(caller, &device.site.name, "/devices", followed)).await?;
        if let Some(line) = find_device(caller, &head.site.name, &device.id).await? {
            return Self::reported(caller, head, &line, tab).await;
        }

        if !caller.store.sees_device(device.site.key, &device.id).await? {
            return Err(PageError::NotFound);
        }
        let header = Self::new(caller, head, device.site.key, &device.id, tab).await?;
        let model = Some(&device.title).filter(|title| **title != device.id);
        Ok(MachineHeader { device: JsonRow(json!({"model": model, "serial": device.serial})), ..header })
    }

    async fn new(
        caller: &AdminCaller,
        mut head: SiteHeader,
        site_key: SiteKey,
        id: &str,
        tab: MachineTab,
    ) -> Result<Self, PageError> {
        head.back = tab.href(&head.site.name, id);
        Ok(MachineHeader {
            href: device_href(&head.site.name, id),
            notes: service_notes(&caller.store, site_key, id).await?,
            id: id.to_owned(),
            device: JsonRow::default(),
            is_reported: false,
            why_silent: None,
            successor: String::new(),
            head,
            tab,
        })
    }

    pub(super) fn is_manual(&self) -> bool {
        is_manual(&self.id)
    }

    /// Whether the page refreshes itself. The tabs with forms do so only while they follow a job.
    pub(super) fn is_live(&self) -> bool {
        self.head.followed.is_some()
            || !matches!(self.tab, MachineTab::Notes | MachineTab::Meters | MachineTab::Contract)
    }

    pub(super) fn tabs(&self, frame: &PageFrame) -> Vec<TabLink> {
        use MachineTab::{Activity, Contract, History, Meters, Notes, Overview, Supplies};
        let all: &[MachineTab] = match self.is_reported {
            true => &[Overview, Supplies, History, Activity, Notes, Meters, Contract],
            false => &[Meters, Contract, Notes],
        };
        let label = |tab: MachineTab| match (tab, self.notes.len()) {
            (Notes, count @ 1..) => format!("Notes ({count})"),
            _ => tab.link().1.to_owned(),
        };

        let visible = all.iter().filter(|tab| **tab != Notes || frame.brand.is_none());
        visible
            .map(|tab| TabLink {
                href: tab.href(&self.head.site.name, &self.id),
                label: label(*tab),
                is_current: *tab == self.tab,
            })
            .collect()
    }

    /// The reasons why buttons of the header are disabled.
    pub(super) fn refusals(&self) -> Vec<String> {
        let mut reasons: Vec<String> =
            ["read", "device", "identity"].iter().filter_map(|kind| self.head.why_not(kind)).collect();
        reasons.dedup();
        reasons
    }
}
