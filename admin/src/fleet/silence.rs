//! Explains why a device does not report. Of the causes along the path from the Web Admin to the device, it names the
//! first.

use jiff::tz::TimeZone;
use quire_proto::reading::Status;

use crate::model::period::local_time;
use crate::model::{DeviceLine, SiteLine, SiteState};

/// The cause and what to do about it; `None` for a device that reports, or was replaced.
pub fn why_silent(device: &DeviceLine, site: &SiteLine, zone: &TimeZone) -> Option<String> {
    let cause = match &device.whereabouts {
        Some(place) if device.has_moved => {
            format!("{place}: the machine has moved, and nothing is to be done here.")
        }
        _ if device.replaced_by.is_some() => return None,
        Some(taken) => format!(
            "{taken}. If this machine is gone, record it as removed on its Contract tab. If it has another address, a sweep finds it."
        ),
        None => site_cause(site, zone).or_else(|| device_cause(device, site))?,
    };
    Some(format!("No reading since {}. {cause}", local_time(&device.metered_at, zone)))
}

fn site_cause(site: &SiteLine, zone: &TimeZone) -> Option<String> {
    if site.state != SiteState::Enrolled {
        return Some("Its site was revoked, and sends nothing until it is connected again.".to_owned());
    }

    let since = local_time(site.last_message.as_ref().or(site.enrolled_at.as_ref())?, zone);
    site.overdue.then(|| {
        format!(
            "Its site has not connected since {since}, so the device itself may be fine. \
             Ask the customer whether Quire is running and can reach the internet."
        )
    })
}

fn device_cause(device: &DeviceLine, site: &SiteLine) -> Option<String> {
    let at = if device.address.is_empty() { String::new() } else { format!(" at {}", device.address) };
    Some(match device.status {
        _ if device.expired_at.is_some() => format!(
            "It has not answered{at} for so long that it left the reports, or its site hides it. \
             It returns with its next reading."
        ),
        Some(Status::Offline) => format!(
            "It does not answer, while its site is reporting. It may be switched off, unplugged or moved, or its SNMP \
             settings may have changed. Check the device{at}; a sweep finds it at a new address."
        ),
        _ if device.is_unpolled => format!(
            "Its site does not read it{at} any more: the address is excluded, lies outside the site's networks, or \
             belongs to another device. Check the site's networks, and sweep them."
        ),
        _ if !device.silent => return None,
        _ if site.nodes_down() > 0 => format!(
            "Its site has {} offline, and the others may not reach this device. Check the site's collectors.",
            quire_web::counted(&site.nodes_down(), "collector")
        ),
        _ if site.pending.is_some_and(|pending| pending > site.devices) => {
            "Its site has many readings that are not yet uploaded. Newer ones may be among them.".to_owned()
        }
        _ => "Its site is reporting, and names no fault. Check how often its settings read devices, or choose Read now."
            .to_owned(),
    })
}
