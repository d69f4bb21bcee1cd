//! Keys of the alerts table, and the subject names within them.

/// Key of an alert in `Table::Alerts`.
pub(crate) fn key(open: bool, subject: &str, rule: &str) -> Vec<u8> {
    [if open { OPEN } else { CLEARED }, subject.as_bytes(), &[0], rule.as_bytes()].concat()
}

/// The key prefix of open alerts. It sorts before [`CLEARED`], so listings show open alerts first.
pub(crate) const OPEN: &[u8] = b"0";

pub(crate) const CLEARED: &[u8] = b"1";

/// The key prefix of conditions that have not yet held for long enough (`alert::pending`).
pub(crate) const PENDING: &[u8] = b"2";

/// Whether this key of `Table::Alerts` belongs to an open or cleared alert, and not to a pending timer.
pub fn is_alert(key: &[u8]) -> bool {
    key < PENDING
}

/// The prefixes of subject names, from the widest subject to the narrowest. A unit is an address range of one node.
const SUBJECTS: [&str; 5] = ["cluster", "node/", "unit/", NETWORKS, "device/"];

/// A subject's position in the order from widest to narrowest: 0 for the whole cluster.
pub fn subject_rank(subject: &str) -> usize {
    SUBJECTS.iter().position(|start| subject.starts_with(start)).unwrap_or(0)
}

/// The start of every network's subject. As a subject, it stands for all networks.
pub const NETWORKS: &str = "network/";

/// Appended to a network's subject if the alert is about addresses that the operator hides from the Web Admin.
pub(crate) const HIDDEN_SUFFIX: &str = "/hidden";

pub(crate) fn device_subject_name(id: &str) -> String {
    format!("device/{id}")
}
