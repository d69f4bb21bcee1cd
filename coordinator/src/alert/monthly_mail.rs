//! When the monthly mail is due, and the record of who has it.
//!
//! Invariant: a mailbox whose mail is recorded as sent does not get that month's again, from any leader. The record is not
//! fenced by a claim, because a former leader's mail has been sent all the same.

use quire_proto::id::Millis;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{MonthlyMailResult, MonthlyMailResults};

use crate::metering::monthly::{month_before, month_of};
use crate::store::outcome::refuse;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};
use crate::version::VERSION_18;

/// The row's key in [`Table::Meta`].
const KEY: &[u8] = b"monthly-mail";
/// Beyond this, the oldest result is dropped. The settings have at most 16 such mailboxes at a time.
const MAX_RESULTS: usize = 64;
/// The wait after a month's end, for readings that are still in a node's spool.
const DELAY_MS: u64 = 6 * 3_600_000;

/// The month whose mail is due at `now`.
pub fn due_month(now: Millis) -> u32 {
    month_before(month_of(now.0.saturating_sub(DELAY_MS)))
}

/// The latest result of each mailbox.
pub fn results(tables: &(impl TableRead + ?Sized)) -> Result<Vec<MonthlyMailResult>, TableError> {
    Ok(tables.row::<MonthlyMailResults>(Table::Meta, KEY)?.unwrap_or_default().results)
}

/// Whether a mailbox needs no mail for `month`. A result of the next month counts too, because a new leader's clock may be
/// behind. A later one does not, so that a clock that was years ahead does not end the mails.
pub fn is_sent(results: &[MonthlyMailResult], mailbox: &str, month: u32) -> bool {
    let mut own = results.iter().filter(|result| result.mailbox.eq_ignore_ascii_case(mailbox));
    own.any(|result| {
        (result.month == month && result.failed.is_empty()) || month_before(result.month) == month
    })
}

/// Applies a `MonthlyMailResult` command.
pub(crate) fn record(
    tables: &mut Overlay<'_>,
    at_ms: u64,
    result: &MonthlyMailResult,
) -> Result<Answer, TableError> {
    if rows::meta(tables)?.cluster_version < VERSION_18 {
        return Ok(refuse("this version does not know the command"));
    }

    let mut results = results(tables)?;
    if is_sent(&results, &result.mailbox, result.month) {
        return Ok(Answer::Done(true));
    }

    results.retain(|known| !known.mailbox.eq_ignore_ascii_case(&result.mailbox));
    if results.len() >= MAX_RESULTS {
        results.remove(0);
    }
    results.push(MonthlyMailResult { at_ms, ..result.clone() });
    tables.put(Table::Meta, KEY, &MonthlyMailResults { results });
    Ok(Answer::Done(true))
}

#[cfg(test)]
mod tests {
    use quire_proto::store::Meta;

    use super::*;
    use crate::store::tables::MemoryTables;

    #[test]
    fn monthly_mail_is_due_six_hours_after_the_months_end() {
        let due = |at: &str| due_month(at.parse().unwrap());

        assert_eq!(due("2027-01-01T05:59:00Z"), 202_611);
        assert_eq!(due("2027-01-01T06:00:00Z"), 202_612);
        assert_eq!(due("2027-02-28T23:00:00Z"), 202_701);
    }

    #[test]
    fn sent_monthly_mail_stays_sent_after_a_late_failure_or_under_a_slow_clock() {
        let mut tables = MemoryTables::default();
        tables.change(|tables| {
            rows::put_meta(tables, &Meta { cluster_version: VERSION_18, ..Meta::default() })
        });

        for (failed, expected) in [("refused", false), ("", true), ("timed out", true)] {
            let result =
                MonthlyMailResult { mailbox: "it@x".into(), month: 202_612, at_ms: 0, failed: failed.into() };
            tables.change(|tables| record(tables, 1, &result)).unwrap();
            assert_eq!(is_sent(&results(&tables).unwrap(), "IT@x", 202_612), expected, "{failed}");
        }

        let results = results(&tables).unwrap();
        let sent = [202_601, 202_611, 202_701].map(|month| is_sent(&results, "it@x", month));
        assert_eq!(sent, [false, true, false]);
        assert!(!is_sent(&results, "boss@x", 202_612));
    }
}
