//! Responses that list objects, as one JSON array or one object a line.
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
use quire_coordinator::store::tables::{RawRow, Table, TableError, TableRead, key_after};
use serde::Serialize;

use super::objects::{self, NodeNames};
use crate::cluster::{Cluster, DbView};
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

/// Whether one object a line is wanted instead of one array.
fn wants_ndjson(headers: &HeaderMap) -> bool {
    headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).is_some_and(|it| it.contains(NDJSON))
}

/// Makes JSON text of a key and its stored row, or leaves the row out.
type RowToText = Box<dyn Fn(&[u8], &Bytes, &NodeNames) -> anyhow::Result<Option<String>> + Send>;

/// A listing that is streamed from a table.
pub(super) struct TableListing {
    cluster: Cluster,
    table: Table,
    /// The key to begin with.
    from: Vec<u8>,
    render: RowToText,
    /// One object a line instead of one array.
    ndjson: bool,
}

impl TableListing {
    /// A listing of what `object` makes of each key and row. It leaves out the rows for which that is `None`.
    pub(super) fn new<M: Message + Default, T: Serialize>(
        cluster: &Cluster,
        table: Table,
        headers: &HeaderMap,
        object: impl Fn(&[u8], M, &NodeNames) -> Option<T> + Send + 'static,
    ) -> Self {
        let render: RowToText = Box::new(move |key, stored, names| {
            let object = object(key, objects::decode(table, stored)?, names);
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

    /// The answer, which is read while it is sent.
    pub(super) fn respond(self) -> Response {
        self.stream(None)
    }

    /// Like [`TableListing::respond`], for the keys that `load` gives, in their order.
    pub(super) fn respond_sorted(self, load: KeyLoader) -> Response {
        self.stream(Some(SortedKeys { load, next_group: Some(0), pending: Vec::new().into_iter() }))
    }

    fn stream(self, sorted: Option<SortedKeys>) -> Response {
        let kind = if self.ndjson { NDJSON } else { "application/json" };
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
struct ListingCursor {
    listing: TableListing,
    /// `None` for the order of the table.
    sorted: Option<SortedKeys>,
    /// A row was sent.
    opened: bool,
}

impl ListingCursor {
    /// The next piece of text, and what comes behind it.
    fn page(mut self) -> anyhow::Result<(String, Option<Self>)> {
        let view = self.listing.cluster.view();
        let names = objects::node_names(&view)?;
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
            if let Some(object) = (self.listing.render)(&key, &stored, &names)? {
                if !lines {
                    text.push(if self.opened { ',' } else { '[' });
                }
                self.opened = true;
                text.push_str(&object);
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
    use serde_json::Value;

    use super::*;
    use crate::cluster::tests::init;

    /// The audit of a node, which commands lengthen.
    async fn read(cluster: &Cluster, lines: bool) -> String {
        let headers = HeaderMap::from_iter(lines.then(|| (header::ACCEPT, NDJSON.parse().unwrap())));
        let object = |key: &[u8], row, _: &_| Some(objects::AuditEntryObject::new(key, row));
        let listing = TableListing::new(cluster, Table::Audit, &headers, object);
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
