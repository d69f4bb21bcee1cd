//! Reconciliation of open alerts with the Web Admin.
//!
//! The outbox reports each alert that is raised or cleared. But a cluster that was rolled back or restored
//! from an old backup knows nothing of the alerts of the lost days, so no entry would ever clear them.
//!
//! Invariant: the alerts that are open at the Web Admin are those that are open here. Its welcome carries a digest of
//! its open alerts. If the local ones differ, the leader sends their ids once, after every outbox entry of the same
//! view, so that no waiting entry can contradict the list. A Web Admin whose welcome has no digest gets no list.

use quire_coordinator::alert;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::upstream::OpenAlerts;
use ring::digest::{SHA256, digest};

/// Returns all open alerts, unless the Web Admin has the same ones. `remote_digest` is from its welcome, and empty if
/// its version accepts no such list. Send the list after every outbox entry in `tables`, so that no waiting entry can
/// contradict it. At the limit of 20,000 alerts it is 1 MB.
pub(super) fn open_alerts_if_different(
    tables: &impl TableRead,
    remote_digest: &[u8],
) -> Result<Option<OpenAlerts>, TableError> {
    if remote_digest.is_empty() {
        return Ok(None);
    }

    let mut ids = alert::open_upstream_ids(tables)?;
    ids.sort_unstable();
    let lines: String = ids.iter().flat_map(|id| [id.as_str(), "\n"]).collect();
    let is_same = digest(&SHA256, lines.as_bytes()).as_ref() == remote_digest;
    Ok(if is_same { None } else { Some(OpenAlerts { ids }) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_coordinator::store::tables::MemoryTables;

    #[test]
    fn open_alerts_are_sent_to_the_web_admin_only_if_its_alert_digest_differs() {
        let list_for =
            |remote_digest: &[u8]| open_alerts_if_different(&MemoryTables::default(), remote_digest).unwrap();
        assert_eq!(list_for(&[]), None, "an older Web Admin would refuse the message");
        assert_eq!(list_for(digest(&SHA256, b"").as_ref()), None);
        assert_eq!(
            list_for(digest(&SHA256, b"of a lost day\n").as_ref()),
            Some(OpenAlerts { ids: Vec::new() })
        );
    }
}
