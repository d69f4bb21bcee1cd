//! Derives a program's release from the version that it reports. Releases 0.1.0 and 0.2.0 both report "0.1.0", so they
//! are told apart by the features that they support.

use crate::store::Member;
use crate::upstream::{Hello, SiteReport};

/// The cluster version that release 0.2.0 added.
const SECOND_CLUSTER_VERSION: u32 = 9;

fn release(version: &str, is_after_first: bool) -> &str {
    if version == "0.1.0" && is_after_first { "0.2.0" } else { version }
}

impl Member {
    /// The release that this node runs.
    pub fn release(&self) -> &str {
        release(&self.version, self.cluster_version >= SECOND_CLUSTER_VERSION)
    }
}

impl Hello {
    /// The release that the site's leader runs.
    pub fn release(&self) -> &str {
        release(&self.version, self.jobs.is_some())
    }
}

impl SiteReport {
    /// Replaces the versions in the report with releases. Release 0.1.0 sends no report, so the leader is at least
    /// 0.2.0. Below cluster version 9, that leader does not say which other nodes are upgraded, so they keep "0.1.0".
    pub fn with_releases(mut self) -> Self {
        self.version = release(&self.version, true).to_owned();
        for node in &mut self.nodes {
            let is_after_first = node.leader || self.cluster_version >= SECOND_CLUSTER_VERSION;
            node.version = release(&node.version, is_after_first).to_owned();
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upstream::{JobSupport, ReportedNode};

    #[test]
    fn software_release_of_a_cluster_member_is_derived_from_its_cluster_version() {
        for (version, cluster_version, release) in
            [("0.1.0", 8, "0.1.0"), ("0.1.0", 9, "0.2.0"), ("0.3.0", 10, "0.3.0")]
        {
            let member = Member { version: version.to_owned(), cluster_version, ..Member::default() };
            assert_eq!(member.release(), release);
        }
    }

    #[test]
    fn software_release_in_a_hello_message_is_derived_from_its_job_support() {
        let first = Hello { version: "0.1.0".to_owned(), ..Hello::default() };
        assert_eq!(first.release(), "0.1.0");
        assert_eq!(Hello { jobs: Some(JobSupport::default()), ..first }.release(), "0.2.0");
    }

    #[test]
    fn site_report_shows_the_later_release_only_for_nodes_known_to_be_upgraded() {
        let node = |version: &str, leader| ReportedNode {
            version: version.to_owned(),
            leader,
            ..ReportedNode::default()
        };

        for (cluster_version, follower) in [(8, "0.1.0"), (9, "0.2.0")] {
            let nodes = vec![node("0.1.0", true), node("0.1.0", false), node("0.3.0", false)];
            let report =
                SiteReport { version: "0.1.0".to_owned(), cluster_version, nodes, ..SiteReport::default() };
            let report = report.with_releases();
            assert_eq!(report.version, "0.2.0");
            assert_eq!(report.nodes, [node("0.2.0", true), node(follower, false), node("0.3.0", false)]);
        }
    }
}
