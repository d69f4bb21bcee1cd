//! The CSV download of a list. A list may have a million rows, so it is written to a temporary file first.

use std::fs::File;
use std::io::{BufWriter, Seek as _, Write as _};

use anyhow::Context as _;
use axum::body::Body;
use axum::response::IntoResponse as _;
use quire_admin::export::spool::stream_file;
use quire_admin::list::writer::{ListingFormat, ListingWriter, UTF8_BOM};
use quire_admin::store::AdminStore;
use quire_web::columns::Column;
use serde::Serialize;

use crate::console::pages::FormResult;

/// A download that is being written.
pub(crate) struct CsvDownload {
    writer: ListingWriter<BufWriter<File>>,
    /// The writer's file, through a second handle with the same position.
    file: File,
}

impl CsvDownload {
    pub(crate) fn new(store: &AdminStore, columns: &[Column]) -> anyhow::Result<Self> {
        let mut file = tempfile::tempfile_in(&store.dir).context("create a file in the data directory")?;
        file.write_all(UTF8_BOM).context("write the temporary CSV file")?;

        let writer = ListingWriter::new(ListingFormat::Csv, columns, BufWriter::new(file.try_clone()?))?;
        Ok(CsvDownload { writer, file })
    }

    /// The download of rows that are in memory.
    pub(crate) fn of(
        store: &AdminStore,
        name: &str,
        columns: &[Column],
        rows: &[impl Serialize],
    ) -> FormResult {
        let mut download = CsvDownload::new(store, columns)?;
        rows.iter().try_for_each(|row| download.line(row))?;
        download.finish(name)
    }

    pub(crate) fn line(&mut self, line: &impl Serialize) -> anyhow::Result<()> {
        self.writer.line(line)
    }

    /// Responds with the file `name.csv`.
    pub(crate) fn finish(mut self, name: &str) -> FormResult {
        self.writer.finish()?;
        self.file.rewind().context("rewind the temporary CSV file")?;

        let headers = quire_web::list::csv_headers(name);
        Ok((headers, Body::from_stream(stream_file(self.file))).into_response())
    }
}
