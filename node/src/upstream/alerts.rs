//! Reconciliation of open alerts with the Web Admin.
//!
//! The outbox reports each alert that is raised or cleared. But a cluster that was rolled back or restored
//! from an old backup knows nothing of the alerts of the lost days, so no entry would ever clear them.
//!
//! Invariant: the Web Admin holds open the alerts that are open here. Its welcome carries a digest of its
//! open alerts. If the local ones differ, the leader sends their ids once, after every outbox entry of the
//! same view, so that no waiting entry can contradict the list. A Web Admin whose welcome has no digest gets
//! no list.

use quire_coordinator::alert;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::upstream::OpenAlerts;
use ring::digest::{SHA256, digest};

/// All open alerts, unless the Web Admin has the same ones. `held` is the digest from its welcome, empty if
/// its version takes no such list. Send the list after every outbox entry in `tables`, so that no waiting
/// entry can contradict it. At the limit of 20,000 alerts it is 1 MB.
///
/// # Errors
/// When the store fails or a row is damaged.
pub(super) fn open_alerts_if_different(
    tables: &impl TableRead,
    held: &[u8],
) -> Result<Option<OpenAlerts>, TableError> {
    if held.is_empty() {
        return Ok(None);
    }
    let mut ids = alert::open_upstream_ids(tables)?;
    ids.sort_unstable();
    let lines: String = ids.iter().flat_map(|id| [id.as_str(), "\n"]).collect();
    let same = digest(&SHA256, lines.as_bytes()).as_ref() == held;
    Ok((!same).then_some(OpenAlerts { ids }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_coordinator::store::tables::MemoryTables;

    #[test]
    fn only_a_web_admin_that_asks_and_holds_others_is_told() {
        let told = |held: &[u8]| open_alerts_if_different(&MemoryTables::default(), held).unwrap();
        assert_eq!(told(&[]), None, "an older one would refuse the message");
        assert_eq!(told(digest(&SHA256, b"").as_ref()), None);
        assert_eq!(told(digest(&SHA256, b"of a lost day\n").as_ref()), Some(OpenAlerts { ids: Vec::new() }));
    }
}
