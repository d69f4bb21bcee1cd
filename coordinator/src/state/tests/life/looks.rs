//! What silent printers look like on the wire, and which looks the text of an alert claims for those that it counts.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Look {
    RejectsLogin,
    OnWithoutSnmp,
    ClosedPort,
    Absent,
    NoRoute,
    Prohibited,
    Nothing,
}

use Look::{Absent, ClosedPort, NoRoute, Nothing, OnWithoutSnmp, Prohibited, RejectsLogin};

/// A phrase of each stated cause, and the looks that make it true. The first phrase that a text has applies.
const CLAIMS: [(&str, &[Look]); 14] = [
    ("the SNMPv3 login", &[RejectsLogin]),
    ("the SNMP credentials", &[OnWithoutSnmp, RejectsLogin]),
    ("but no longer SNMP", &[OnWithoutSnmp]),
    ("on, but no longer answer", &[OnWithoutSnmp]),
    ("port is closed", &[ClosedPort]),
    ("refuses the requests", &[Prohibited]),
    ("has no route", &[NoRoute]),
    ("nothing comes back from behind", &[Nothing]),
    ("neither does", &[Nothing]),
    // Routers hold some errors back.
    ("nothing comes back", &[Nothing, Absent]),
    ("reaches nothing there", &[Absent]),
    ("is offline or drained", &[Nothing]),
    // A phone may have the address of a printer that is off.
    ("other addresses", &[Absent, ClosedPort, OnWithoutSnmp]),
    ("No probe has found", &[RejectsLogin, OnWithoutSnmp, ClosedPort, Absent, NoRoute, Prohibited, Nothing]),
];

/// Each printer that the text counts must have shown one of these. `None` if it states no known cause.
pub(super) fn claimed_by(text: &str) -> Option<&'static [Look]> {
    CLAIMS.iter().find(|(phrase, _)| text.contains(phrase)).map(|(_, looks)| *looks)
}
