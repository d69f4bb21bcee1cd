//! Which alerts are open here, for a Web Admin that holds other ones open.
//!
//! The outbox says what opens and what ends. A cluster that was put back to an earlier day, or comes from an old backup, knows
//! nothing of the alerts of the days it lost, and no entry would ever say that they ended.

use quire_coordinator::alert;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::upstream::OpenAlerts;
use ring::digest::{SHA256, digest};

/// All open alerts, unless the Web Admin holds the same ones open. `held` is what its welcome said of them: nothing where it
/// is of a version that takes no such list. The list must stand behind every entry of the outbox that `tables` have: then no
/// entry that waits can contradict it. Of at most 20,000 alerts it has 1 MB.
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
