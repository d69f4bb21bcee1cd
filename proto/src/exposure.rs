//! The kinds of finding in the exposure report, with the words that both consoles and the events use.

use serde::Serialize;

use crate::reading::words;

/// The event kind for a finding that was opened.
pub const EXPOSURE_OPENED: &str = "exposure-opened";
/// The event kind for a finding that was closed.
pub const EXPOSURE_CLOSED: &str = "exposure-closed";

words! {
    /// A kind of security finding about a device.
    ExposureKind {
        /// It answers to the community `public`.
        SnmpPublic = "snmp-public",
        /// It is read by SNMPv1 or SNMPv2c.
        SnmpCommunity = "snmp-v1-v2c",
        /// It serves web pages without TLS.
        NoTls = "no-tls",
        /// Its TLS is older than 1.2, or has only old cipher suites.
        OldTls = "old-tls",
        /// Its certificate has expired.
        ExpiredCertificate = "expired-certificate",
        /// Most devices of its model have another firmware.
        FirmwareDiffers = "firmware-differs",
        /// Its total has not risen for 90 days.
        Idle = "idle",
        /// It has no finding, but not everything was checked. This is never an event.
        NotChecked = "not-checked",
    }
}

impl ExposureKind {
    /// The title under which the finding is shown.
    pub fn title(self) -> &'static str {
        match self {
            Self::SnmpPublic => "Answers to the community public",
            Self::SnmpCommunity => "Uses SNMP v1 or v2c",
            Self::NoTls => "Web pages without TLS",
            Self::OldTls => "Outdated TLS",
            Self::ExpiredCertificate => "Expired certificate",
            Self::FirmwareDiffers => "Firmware differs from most of its model",
            Self::Idle => "Nothing printed for 90 days",
            Self::NotChecked => "Not checked",
        }
    }

    /// What the device's administrator should do.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::SnmpPublic => {
                "Anyone on the network can read the printer. Add an SNMPv3 user or a community of your own to the \
                 printer and to Quire's settings, then remove public from the printer."
            }
            Self::SnmpCommunity => {
                "The community and all answers cross the network unencrypted. Add an SNMPv3 user with encryption to \
                 the printer and to Quire's settings, then switch off v1 and v2c on the printer."
            }
            Self::NoTls => {
                "Pages and passwords cross the network unencrypted. Switch on HTTPS on the printer, and switch off \
                 HTTP or redirect it to HTTPS."
            }
            Self::OldTls => {
                "Enable TLS 1.2 or later with an ECDHE and AES-GCM cipher suite on the printer. This may need a \
                 firmware update."
            }
            Self::ExpiredCertificate => {
                "Install a new certificate on the printer. If Quire logs in to its pages, have Quire forget the \
                 old one on the device's page of the site's console."
            }
            Self::FirmwareDiffers => {
                "Ask the manufacturer or dealer which firmware is current, and install it on all printers of the model."
            }
            Self::Idle => {
                "If the printer is not needed, erase its storage and take it off the network. Otherwise check that \
                 it can print."
            }
            Self::NotChecked => {
                "These printers may have further findings. The site's administrator can turn on the weekly \
                 check in the settings, under Exposure check. If it is on, a firewall may block the ports."
            }
        }
    }
}
