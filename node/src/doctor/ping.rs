//! The check that this process may ping, if the settings have a network whose samples are pinged. It sends nothing.

use std::io;

use quire_coordinator::settings::DiscoverySettings;
use quire_platform::advice;
use quire_proto::message;

use super::DoctorFinding;

/// The entry in a member's capabilities if it may ping.
pub(crate) const PING_CAPABILITY: &str = "ping";
/// The entry if it may not. A node that has just joined has neither.
pub(crate) const NO_PING_CAPABILITY: &str = "no-ping";

const CHECK: &str = "ping";

pub(super) fn check(discovery: &DiscoverySettings) -> Option<DoctorFinding> {
    evaluate(discovery, quire_platform::ping::check_allowed)
}

fn evaluate(discovery: &DiscoverySettings, open: impl FnOnce() -> io::Result<()>) -> Option<DoctorFinding> {
    if !discovery.uses_ping() {
        return None;
    }

    Some(match open() {
        Ok(()) => DoctorFinding::ok(CHECK, "allowed"),
        Err(_) => DoctorFinding::note(CHECK, message::ping_not_allowed(), advice::ALLOW_PING),
    })
}

#[cfg(test)]
mod tests {
    use quire_coordinator::settings::Settings;

    use super::*;
    use crate::doctor::FindingState;

    #[test]
    fn doctor_notes_that_ping_is_not_allowed_only_where_a_sweep_would_ping() {
        let state = |lines: &str, is_allowed: bool| {
            let settings = Settings::parse(&format!("[discovery]\n{lines}")).unwrap();
            let open = || if is_allowed { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) };
            evaluate(&settings.discovery, open).map(|finding| finding.state)
        };
        let large = "segments = [{ prefix = '10.0.0.0/8', confirm_large = true }]";

        assert_eq!(state(large, false), Some(FindingState::Note));
        assert_eq!(state(large, true), Some(FindingState::Ok));
        assert_eq!(state(&format!("{large}\nping = false"), false), None);
        assert_eq!(state("segments = ['10.1.0.0/16']", false), None);
    }
}
