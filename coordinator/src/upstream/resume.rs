//! The replicated state by which a site continues with a Web Admin that was restored or has moved.
//!
//! Invariant: a move changes the address only. The pinned CA stays, and so does the old address until the Web
//! Admin has answered at the new one.

use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::update_upstream::What;
use quire_proto::store::{Enroll, Meta, UpdateUpstream, UpstreamRow};

use crate::store::outcome::{audit, refuse};
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};
use crate::upstream::{alert_updates, device_updates};
use crate::version::VERSION_10;

/// Size limit of the ticket, and of the list of removals.
pub const MAX_KEPT_BYTES: usize = 8 << 10;

/// The row's key in [`Table::Meta`]. It is separate from the `Meta` row, which nearly every log entry writes.
const KEY: &[u8] = b"upstream";

pub fn row(tables: &(impl TableRead + ?Sized)) -> Result<UpstreamRow, TableError> {
    Ok(tables.row(Table::Meta, KEY)?.unwrap_or_default())
}

/// Ends a move in progress, and forgets the state of a previous Web Admin. `meta` is from before the enrolment.
pub(crate) fn handle_enroll(
    tables: &mut Overlay<'_>,
    meta: &Meta,
    enroll: &Enroll,
) -> Result<(), TableError> {
    if meta.cluster_version < VERSION_10 {
        return Ok(());
    }

    let is_same_web_admin =
        meta.upstream.as_ref().is_some_and(|before| before.pin_sha256 == enroll.pin_sha256);
    let kept = if is_same_web_admin {
        UpstreamRow { next_url: String::new(), ..row(tables)? }
    } else {
        UpstreamRow { enrolled_after: Some(meta.outbox_acked), ..UpstreamRow::default() }
    };
    tables.put(Table::Meta, KEY, &kept);
    Ok(())
}

pub(crate) fn apply(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    update: &UpdateUpstream,
) -> Result<Answer, TableError> {
    let mut meta = rows::meta(tables)?;
    let mut kept = row(tables)?;
    let Some(enroll) = &mut meta.upstream else { return Ok(refuse("the cluster is not enrolled")) };

    let mut change = String::new();
    match &update.what {
        Some(What::NextUrl(url)) if *url == enroll.url => {
            kept.next_url.clear();
            change = format!("the site stays with the Web Admin's address {url}");
        }
        Some(What::NextUrl(url)) => {
            kept.next_url.clone_from(url);
            change = format!("the site moves to {url} once the Web Admin answers there");
        }
        Some(What::MovedTo(url)) if !url.is_empty() && *url == kept.next_url => {
            change = format!("the Web Admin moved from {} to {url}", enroll.url);
            enroll.url = std::mem::take(&mut kept.next_url);
        }
        Some(What::MovedTo(_)) => return Ok(refuse("the move to this address was cancelled")),
        Some(What::Ticket(ticket)) => kept.ticket.clone_from(ticket),
        Some(What::Removals(removals)) => kept.removals.clone_from(removals),
        Some(What::Resync(_)) => {
            alert_updates::announce_all_open(tables, &mut meta)?;
            device_updates::start_resync(tables, &mut meta)?;
            change.push_str("sent readings again that the Web Admin had lost");
        }
        None => return Ok(refuse("this version does not know the request")),
    }

    rows::put_meta(tables, &meta);
    tables.put(Table::Meta, KEY, &kept);
    if !change.is_empty() {
        audit(tables, index, at_ms, &update.by, change.clone());
    }
    Ok(Answer::Changes(change))
}
