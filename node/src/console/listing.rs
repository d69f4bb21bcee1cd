//! Responses that list objects, as one JSON array or as NDJSON (one object per line).
//!
//! A table is read page by page while it is sent, so only its keys are ever all in memory, and only if it is sorted. Each
//! page comes from a new view of the tables, so a slow client does not keep an old view open.

pub(super) mod order;

use std::io;

use axum::Json;
use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use prost::Message;
use quire_cluster::{Cluster, DbView};
use quire_coordinator::store::tables::{RawRow, Table, TableError, TableRead, key_after};
use serde::Serialize;

use super::objects::{self, NodeNames};
use order::ListedKey;

/// Rows read at a time: half a megabyte, at about 2 KB of JSON each.
const PAGE_ROWS: usize = 256;

const NDJSON: &str = "application/x-ndjson";

/// Responds with a listing that is always small enough to hold in memory.
pub(super) fn list_response(headers: &HeaderMap, objects: impl IntoIterator<Item: Serialize>) -> Response {
    if !wants_ndjson(headers) {
        return Json(Vec::from_iter(objects)).into_response();
    }

    let lines = objects.into_iter().map(|object| serde_json::to_string(&object).map(|line| line + "\n"));
    match lines.collect::<Result<String, _>>() {
        Ok(lines) => ([(header::CONTENT_TYPE, NDJSON)], lines).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

/// Whether the client accepts NDJSON.
fn wants_ndjson(headers: &HeaderMap) -> bool {
    headers
        .get(header::ACCEPT)
        .and_then(|value| value.to_str().ok())
        .is_some_and(|accept| accept.contains(NDJSON))
}

/// Renders a key and its stored row as JSON text, or returns `None` to leave the row out.
type RowToText = Box<dyn Fn(&DbView, &[u8], &Bytes, &NodeNames) -> anyhow::Result<Option<String>> + Send>;

/// A listing that is streamed from a table.
pub(super) struct TableListing {
    cluster: Cluster,
    table: Table,
    /// The key to begin with.
    from: Vec<u8>,
    render: RowToText,
    /// Whether to send NDJSON instead of one array.
    ndjson: bool,
}

impl TableListing {
    /// Creates a listing that converts each key and row with `to_object`. Rows for which that returns `None` are left
    /// out.
    pub(super) fn new<M: Message + Default, T: Serialize>(
        cluster: &Cluster,
        table: Table,
        headers: &HeaderMap,
        to_object: impl Fn(&[u8], M, &NodeNames) -> Option<T> + Send + 'static,
    ) -> Self {
        Self::of_stored_rows(cluster, table, headers, move |_, key, stored, names| {
            Ok(to_object(key, objects::decode(table, stored)?, names))
        })
    }

    /// Like [`TableListing::new`], for rows that `to_object` decodes itself.
    pub(super) fn of_stored_rows<T: Serialize>(
        cluster: &Cluster,
        table: Table,
        headers: &HeaderMap,
        to_object: impl Fn(&DbView, &[u8], &Bytes, &NodeNames) -> anyhow::Result<Option<T>> + Send + 'static,
    ) -> Self {
        let render: RowToText = Box::new(move |view, key, stored, names| {
            let object = to_object(view, key, stored, names)?;
            Ok(object.as_ref().map(serde_json::to_string).transpose()?)
        });

        TableListing {
            cluster: cluster.clone(),
            table,
            from: Vec::new(),
            render,
            ndjson: wants_ndjson(headers),
        }
    }

    /// Leaves out the rows before this key.
    pub(super) fn starting_at(self, from: Vec<u8>) -> Self {
        TableListing { from, ..self }
    }

    /// Returns a response that reads the table page by page while it is sent.
    pub(super) fn respond(self) -> Response {
        self.stream(None)
    }

    /// Like [`TableListing::respond`], for the keys that `load` gives, in their order.
    pub(super) fn respond_sorted(self, load: KeyLoader) -> Response {
        self.stream(Some(SortedKeys { load, next_group: Some(0), pending: Vec::new().into_iter() }))
    }

    fn stream(self, sorted: Option<SortedKeys>) -> Response {
        let content_type = if self.ndjson { NDJSON } else { "application/json" };
        let cursor = ListingCursor { listing: self, sorted, has_sent_row: false };

        let stream = futures::stream::unfold(Some(cursor), |cursor| async move {
            match cursor?.next_page() {
                Ok((text, rest)) => Some((Ok(text), rest)),
                // The error aborts the response, so the client sees that it is incomplete.
                Err(error) => Some((Err(io::Error::other(error.to_string())), None)),
            }
        });
        ([(header::CONTENT_TYPE, content_type)], Body::from_stream(stream)).into_response()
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
    /// Returns the next rows, and whether they are the last. A row that was deleted meanwhile is left out.
    fn next_rows(&mut self, view: &DbView, table: Table) -> Result<(Vec<RawRow>, bool), TableError> {
        if self.pending.len() == 0
            && let Some(group) = self.next_group
        {
            let (keys, next_group) = (self.load)(view, group)?;
            self.pending = keys.into_iter();
            self.next_group = next_group;
        }

        let mut rows = Vec::new();
        for key in self.pending.by_ref().take(PAGE_ROWS) {
            let stored = match table {
                Table::Units => order::unit_row(view, &key)?.map(|row| row.encode_to_vec().into()),
                _ => view.get(table, &key)?,
            };
            rows.extend(stored.map(|stored| (Bytes::from(key), stored)));
        }

        Ok((rows, self.pending.len() == 0 && self.next_group.is_none()))
    }
}

/// The part of a listing that is still to be sent.
struct ListingCursor {
    listing: TableListing,
    /// `None` for the order of the table.
    sorted: Option<SortedKeys>,
    has_sent_row: bool,
}

impl ListingCursor {
    /// Returns the text of the next page, and the cursor for the rest, if there is any.
    fn next_page(mut self) -> anyhow::Result<(String, Option<Self>)> {
        let view = self.listing.cluster.view();
        let names = objects::node_names(&view)?;
        let (rows, is_last) = match &mut self.sorted {
            Some(sorted) => sorted.next_rows(&view, self.listing.table)?,
            None => {
                let rows = view.range(self.listing.table, &self.listing.from, PAGE_ROWS)?;
                let is_last = rows.len() < PAGE_ROWS;
                (rows, is_last)
            }
        };

        let ndjson = self.listing.ndjson;
        let mut text = String::new();
        for (key, stored) in rows {
            if let Some(object) = (self.listing.render)(&view, &key, &stored, &names)? {
                if !ndjson {
                    text.push(if self.has_sent_row { ',' } else { '[' });
                }
                self.has_sent_row = true;
                text.push_str(&object);
                if ndjson {
                    text.push('\n');
                }
            }
            self.listing.from = key_after(&key);
        }

        if is_last && !ndjson {
            text.push_str(if self.has_sent_row { "]" } else { "[]" });
        }
        Ok((text, (!is_last).then_some(self)))
    }
}

#[cfg(test)]
mod tests {
    use quire_cluster::test_support::init;
    use quire_proto::store::CreateApiToken;
    use quire_proto::store::command::Kind;
    use serde_json::Value;

    use super::*;

    /// Returns the body of the audit log's listing. Tests make it longer by committing commands.
    async fn list_audit(cluster: &Cluster, ndjson: bool) -> String {
        let headers = HeaderMap::from_iter(ndjson.then(|| (header::ACCEPT, NDJSON.parse().unwrap())));
        let object = |key: &[u8], row, _: &_| Some(objects::AuditEntryObject::new(key, row));
        let listing = TableListing::new(cluster, Table::Audit, &headers, object);
        let body = axum::body::to_bytes(listing.respond().into_body(), usize::MAX).await.unwrap();
        String::from_utf8(body.to_vec()).unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn empty_and_multi_page_listings_are_complete_as_array_and_as_ndjson() {
        let dir = tempfile::TempDir::new().unwrap();
        let cluster = init(&dir, "n1").await;
        assert_eq!(
            (list_audit(&cluster, false).await, list_audit(&cluster, true).await),
            ("[]".to_owned(), String::new())
        );

        for n in 0..PAGE_ROWS + 1 {
            let token =
                CreateApiToken { id: n.to_string(), role: "viewer".into(), ..CreateApiToken::default() };
            cluster.propose(Kind::CreateApiToken(token), std::time::Duration::from_secs(20)).await.unwrap();
            if n + 2 > PAGE_ROWS {
                let array: Vec<Value> = serde_json::from_str(&list_audit(&cluster, false).await).unwrap();
                let lines = list_audit(&cluster, true).await;
                let lines: Vec<Value> =
                    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
                assert_eq!((array.len(), &array), (n + 1, &lines));
            }
        }

        cluster.shutdown().await;
    }
}
