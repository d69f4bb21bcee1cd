//! Streaming and paging of table listings.
//!
//! A listing is read page by page while it is sent, so only its keys are ever all in memory, and only if it is sorted. Each
//! page comes from a new view of the tables, so a slow client does not keep an old view open.

pub(super) mod order;

use std::io;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use quire_coordinator::store::tables::{RawRow, Table, TableError, TableRead, key_after};
use serde_json::Value;

use super::json::{self, NodeNames};
use crate::cluster::{Cluster, DbView};
use order::ListedKey;

/// Rows read at a time: half a megabyte, at about 2 KB of JSON each.
const PAGE_ROWS: usize = 256;

/// Rows of a table as a page shows them: those from a key on, and the key of the next page. `render` leaves out rows for
/// which it has `None`.
pub(super) fn page(
    tables: &impl TableRead,
    table: Table,
    from: &[u8],
    most: usize,
    render: impl Fn(&[u8], &Bytes, &NodeNames) -> Result<Option<Value>, TableError>,
) -> Result<(Vec<Value>, Option<Vec<u8>>), TableError> {
    let names = json::node_names(tables)?;
    let mut rows = tables.range(table, from, most + 1)?;
    let next = rows.get(most).map(|(key, _)| key.to_vec());
    rows.truncate(most);
    let mut shown = Vec::with_capacity(rows.len());
    for (key, stored) in &rows {
        shown.extend(render(key, stored, &names)?);
    }
    Ok((shown, next))
}

/// A listing that is streamed from a table.
pub(super) struct TableListing<R> {
    pub(super) cluster: Cluster,
    pub(super) table: Table,
    /// The key to begin with.
    pub(super) from: Vec<u8>,
    /// Makes a row JSON, or leaves it out.
    pub(super) render: R,
    /// One object a line instead of one array.
    pub(super) ndjson: bool,
}

impl<R> TableListing<R>
where
    R: Fn(&[u8], &Bytes, &NodeNames) -> Result<Option<Value>, TableError> + Send + 'static,
{
    /// The answer, which is read while it is sent.
    pub(super) fn respond(self) -> Response {
        self.stream(None)
    }

    /// Like [`TableListing::respond`], for the keys that `load` gives, in their order.
    pub(super) fn respond_sorted(self, load: KeyLoader) -> Response {
        self.stream(Some(SortedKeys { load, next_group: Some(0), pending: Vec::new().into_iter() }))
    }

    fn stream(self, sorted: Option<SortedKeys>) -> Response {
        let kind = if self.ndjson { "application/x-ndjson" } else { "application/json" };
        let started = Some(ListingCursor { listing: self, sorted, opened: false });
        let stream = futures::stream::unfold(started, |rest| async move {
            let rest = rest?;
            match rest.page() {
                Ok((text, rest)) => Some((Ok(text), rest)),
                // The reader sees that the answer broke off.
                Err(fault) => Some((Err(io::Error::other(fault.to_string())), None)),
            }
        });
        ([(header::CONTENT_TYPE, kind)], Body::from_stream(stream)).into_response()
    }
}

/// Returns the sorted keys of one group of rows, and the number of the next group. The first group is 0.
pub(super) type KeyLoader = fn(&DbView, u64) -> Result<(Vec<ListedKey>, Option<u64>), TableError>;

/// The keys of a sorted listing that are still to be sent.
struct SortedKeys {
    load: KeyLoader,
    next_group: Option<u64>,
    pending: std::vec::IntoIter<ListedKey>,
}

impl SortedKeys {
    /// The next rows, and whether they are the last. A row that was deleted meanwhile is left out.
    fn next_rows(&mut self, view: &DbView, table: Table) -> Result<(Vec<RawRow>, bool), TableError> {
        if let Some(group) = self.next_group.filter(|_| self.pending.len() == 0) {
            let (keys, next_group) = (self.load)(view, group)?;
            (self.pending, self.next_group) = (keys.into_iter(), next_group);
        }
        let mut rows = Vec::new();
        for key in self.pending.by_ref().take(PAGE_ROWS) {
            rows.extend(view.get(table, &key)?.map(|stored| (Bytes::from(key), stored)));
        }
        Ok((rows, self.pending.len() == 0 && self.next_group.is_none()))
    }
}

/// The part of a listing that is still to be sent.
struct ListingCursor<R> {
    listing: TableListing<R>,
    /// `None` for the order of the table.
    sorted: Option<SortedKeys>,
    /// A row was sent.
    opened: bool,
}

impl<R: Fn(&[u8], &Bytes, &NodeNames) -> Result<Option<Value>, TableError>> ListingCursor<R> {
    /// The next piece of text, and what comes behind it.
    fn page(mut self) -> Result<(String, Option<Self>), TableError> {
        let view = self.listing.cluster.view();
        let names = json::node_names(&view)?;
        let (rows, last) = match &mut self.sorted {
            Some(sorted) => sorted.next_rows(&view, self.listing.table)?,
            None => {
                let rows = view.range(self.listing.table, &self.listing.from, PAGE_ROWS)?;
                let last = rows.len() < PAGE_ROWS;
                (rows, last)
            }
        };
        let lines = self.listing.ndjson;
        let mut text = String::new();
        for (key, stored) in rows {
            if let Some(value) = (self.listing.render)(&key, &stored, &names)? {
                if !lines {
                    text.push(if self.opened { ',' } else { '[' });
                }
                self.opened = true;
                text.push_str(&value.to_string());
                if lines {
                    text.push('\n');
                }
            }
            self.listing.from = key_after(&key);
        }
        if last && !lines {
            text.push_str(if self.opened { "]" } else { "[]" });
        }
        Ok((text, (!last).then_some(self)))
    }
}

#[cfg(test)]
mod tests {
    use quire_proto::store::CreateApiToken;
    use quire_proto::store::command::Kind;

    use super::*;
    use crate::cluster::tests::init;

    /// The audit of a node, which commands lengthen.
    async fn read(cluster: &Cluster, lines: bool) -> String {
        let from = Vec::new();
        let listing = TableListing {
            cluster: cluster.clone(),
            table: Table::Audit,
            from,
            render: json::audit,
            ndjson: lines,
        };
        let body = axum::body::to_bytes(listing.respond().into_body(), usize::MAX).await.unwrap();
        String::from_utf8(body.to_vec()).unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_listing_is_whole_however_many_pages_it_has() {
        let dir = tempfile::TempDir::new().unwrap();
        let cluster = init(&dir, "n1").await;
        assert_eq!(
            (read(&cluster, false).await, read(&cluster, true).await),
            ("[]".to_owned(), String::new())
        );
        for n in 0..PAGE_ROWS + 1 {
            let token =
                CreateApiToken { id: n.to_string(), role: "viewer".into(), ..CreateApiToken::default() };
            cluster.propose(Kind::CreateApiToken(token), std::time::Duration::from_secs(20)).await.unwrap();
            if n + 2 > PAGE_ROWS {
                let array: Vec<Value> = serde_json::from_str(&read(&cluster, false).await).unwrap();
                let lines = read(&cluster, true).await;
                let lines: Vec<Value> =
                    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
                assert_eq!((array.len(), &array), (n + 1, &lines));
            }
        }
        cluster.shutdown().await;
    }
}
