//! Messages about clock skew: which member's or Web Admin's clock is off, and by how much.

use quire_platform::advice;
use quire_proto::message::{self, SiteMessage};
use quire_proto::store::{Member, Meta};
use quire_web::format_clock_offset;

use super::DoctorFinding;
use super::cluster::member_name;

/// Describes each wrong clock that the leader last recorded. Empty if all clocks agree.
pub(crate) fn wrong_clocks(meta: &Meta, members: &[Member]) -> Vec<String> {
    let wrong = meta.heard.iter().filter(|heard| heard.clock_off_ms != 0);
    let of_members = wrong.map(|heard| {
        let name = member_name(members, heard.node);
        let offset = format_clock_offset(heard.clock_off_ms);
        format!("the clock of {name} is {offset} compared with the other nodes")
    });
    of_members.chain(describe_web_admin_skew(meta).map(String::from)).collect()
}

fn describe_web_admin_skew(meta: &Meta) -> Option<SiteMessage> {
    let off_ms = meta.link.as_ref().map_or(0, |link| link.clock_off_ms);
    (off_ms != 0).then(|| message::web_admin_clock_off(format_clock_offset(off_ms)))
}

/// Checks the Web Admin's clock. The doctor checks the members' clocks by probing them directly.
pub(super) fn check_web_admin(meta: &Meta) -> Option<DoctorFinding> {
    let fix = format!("correct the wrong clock, and synchronise both by NTP ({})", advice::TIME_SERVICE);
    describe_web_admin_skew(meta).map(|what| DoctorFinding::problem("clock", what, fix))
}

#[cfg(test)]
mod tests {
    use quire_proto::store::{Heard, Link};

    use super::*;
    use crate::doctor::FindingState;

    const HOUR: i64 = 3_600_000;

    #[test]
    fn doctor_reports_clock_skew_only_for_members_or_a_web_admin_whose_clock_is_off() {
        let members = [1, 2].map(|id| Member { id, name: format!("n{id}"), ..Member::default() });
        let heard = |node, clock_off_ms| Heard { node, clock_off_ms, ..Heard::default() };
        let mut meta = Meta { heard: vec![heard(1, 0), heard(2, -49 * HOUR)], ..Meta::default() };

        let lines = wrong_clocks(&meta, &members);
        assert!(lines.len() == 1 && lines[0].starts_with("the clock of n2 is 2 d 1 h behind"), "{lines:?}");
        assert!(check_web_admin(&meta).is_none());

        meta.link = Some(Link { clock_off_ms: 3 * HOUR, ..Link::default() });
        assert!(wrong_clocks(&meta, &members)[1].starts_with("the Web Admin's clock is 3 h ahead"));
        assert_eq!(check_web_admin(&meta).unwrap().state, FindingState::Problem);
    }
}
