//! The mark of an uploaded profile in a reading, by which the Web Admin finds the pages of a version that is withdrawn.

use quire_proto::reading::Reading;
use quire_proto::reading::profile_mark::{PROFILE_PREFIX, version_mark};

use super::unread_counters::counters_of;
use super::{Profile, ProfileRegistry};

const BILLED_COUNTERS: [&str; 3] = ["total", "mono", "color"];

/// Names the profile in the reading's `sources`, if it is uploaded and can change a billed counter. Learned meters have a mark of
/// their own.
pub(crate) fn add(reading: &mut Reading, profile: &Profile) {
    let is_built_in = ProfileRegistry::shipped().iter().any(|shipped| shipped.sha256 == profile.sha256);
    if is_built_in || profile.is_learned() {
        return;
    }

    let in_header = BILLED_COUNTERS.iter().any(|name| profile.family.names_counter(name));
    if in_header || counters_of(profile).any(|name| BILLED_COUNTERS.contains(&name)) {
        let mark = version_mark(&profile.version, &profile.sha256);
        reading.sources.insert(format!("{PROFILE_PREFIX}{}", profile.name), mark);
    }
}
