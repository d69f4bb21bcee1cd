//! The request lists that the site has approved or is asked for, and the printers that it has opened for any list.
//!
//! Invariant: an approval covers exactly the lines that the operator saw, because a list is stored as its lines and
//! found by their hash.

use quire_proto::request_list::{RequestList, hash_of_lines, id_of_hash};
use quire_proto::store::change_approvals::What;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{ApprovalsRow, ChangeApprovals, OpenPrinter, StoredRequestList};

use super::login_attempts;
use crate::store::outcome::{audit, refuse};
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};
use crate::version::VERSION_18;

/// The row's key in [`Table::Meta`].
const KEY: &[u8] = b"approvals";

/// A further waiting list replaces the oldest.
const MAX_WAITING: usize = 20;
/// A further approval is refused.
const MAX_APPROVED: usize = 200;
const OPEN_MS: u64 = 60 * 60 * 1_000;

pub const NEEDS_UPGRADE: &str = "request lists need release 0.11 on all nodes: finish the upgrade";

pub fn row(tables: &impl TableRead) -> Result<ApprovalsRow, TableError> {
    Ok(tables.row(Table::Meta, KEY)?.unwrap_or_default())
}

pub fn is_approved(list: &StoredRequestList) -> bool {
    !list.approved_by.is_empty()
}

/// The lists of the uploaded profiles in use or on trial that are not approved.
pub fn of_uploaded(tables: &impl TableRead) -> Result<Vec<StoredRequestList>, TableError> {
    let known = row(tables)?.lists;
    let mut lists: Vec<StoredRequestList> = Vec::new();
    for script in rows::scripts(tables)? {
        let on_trial =
            script.trial.and_then(|trial| trial.version).map(|version| (version.source, version.put_at_ms));
        for (source, at_ms) in on_trial.into_iter().chain([(script.source, script.put_at_ms)]) {
            let Some(lines) = RequestList::of_source(&source).map(|list| list.lines()) else { continue };
            let mut others = known.iter().filter(|list| is_approved(list)).chain(&lists);
            if others.all(|other| other.lines != lines) {
                lists.push(StoredRequestList {
                    lines,
                    profile: script.name.clone(),
                    at_ms,
                    ..Default::default()
                });
            }
        }
    }
    Ok(lists)
}

/// The approved lists, and those that a run or an upload waits for. The newest comes first.
pub fn lists(tables: &impl TableRead) -> Result<Vec<StoredRequestList>, TableError> {
    let mut lists = row(tables)?.lists;
    let mut uploaded = of_uploaded(tables)?;
    uploaded.retain(|new| lists.iter().all(|list| list.lines != new.lines));

    lists.extend(uploaded);
    lists.sort_by_key(|list| std::cmp::Reverse(list.at_ms));
    Ok(lists)
}

pub(crate) fn apply(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    change: &ChangeApprovals,
) -> Result<Answer, TableError> {
    if rows::meta(tables)?.cluster_version < VERSION_18 {
        return Ok(refuse(NEEDS_UPGRADE));
    }

    let mut row = row(tables)?;
    row.open.retain(|open| open.until_ms > at_ms);

    let done = match &change.what {
        Some(What::Wanted(list)) => {
            add_waiting(&mut row, StoredRequestList { at_ms, approved_by: String::new(), ..list.clone() });
            tables.put(Table::Meta, KEY, &row);
            return Ok(Answer::Done(true));
        }
        Some(What::Approve(list)) => {
            approve(&mut row, StoredRequestList { at_ms, approved_by: change.by.clone(), ..list.clone() })
        }
        Some(What::Withdraw(hash)) => {
            row.lists.retain(|list| hash_of_lines(&list.lines) != *hash);
            Ok(format!("withdrew request list {}", id_of_hash(hash)))
        }
        Some(What::Open(device)) => {
            row.open.retain(|open| open.device != *device);
            row.open.push(OpenPrinter { device: device.clone(), until_ms: at_ms.saturating_add(OPEN_MS) });
            Ok(format!("opened device {device} to any request list for an hour"))
        }
        Some(What::Close(device)) => {
            row.open.retain(|open| open.device != *device);
            Ok(format!("closed device {device} to request lists that are not approved"))
        }
        Some(What::Retry(address)) => match login_attempts::forget(tables, address)? {
            0 => Err("no web login has failed there".to_owned()),
            count => Ok(format!("allowed one more attempt for failed web logins: {count}")),
        },
        None => Err("this version does not know the command".to_owned()),
    };

    Ok(done.map_or_else(refuse, |done| {
        tables.put(Table::Meta, KEY, &row);
        audit(tables, index, at_ms, &change.by, done.clone());
        Answer::Changes(done)
    }))
}

fn add_waiting(row: &mut ApprovalsRow, list: StoredRequestList) {
    if row.lists.iter().all(|known| known.lines != list.lines) {
        row.lists.push(list);
    }

    let waiting = row.lists.iter().filter(|list| !is_approved(list)).count();
    if waiting > MAX_WAITING
        && let Some(oldest) = row.lists.iter().position(|list| !is_approved(list))
    {
        row.lists.remove(oldest);
    }
}

fn approve(row: &mut ApprovalsRow, list: StoredRequestList) -> Result<String, String> {
    // The profile's other waiting lists are earlier drafts.
    row.lists
        .retain(|known| known.lines != list.lines && (is_approved(known) || known.profile != list.profile));
    if row.lists.iter().filter(|known| is_approved(known)).count() >= MAX_APPROVED {
        return Err(format!("{MAX_APPROVED} request lists are approved: withdraw one that is not used"));
    }

    let id = id_of_hash(&hash_of_lines(&list.lines));
    let done = format!("approved request list {id} of profile `{}`", list.profile);
    row.lists.push(list);
    Ok(done)
}
