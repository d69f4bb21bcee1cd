//! The export of a usage report into an unnamed temporary file.
//!
//! A thread writes the file while the query runs. A slow client or receiver later reads the file, and so holds no
//! database connection.

use std::fs::File;
use std::io::{self, Seek as _};
use std::sync::mpsc::sync_channel;

use anyhow::Context as _;
use bytes::{Bytes, BytesMut};
use futures::Stream;
use quire_proto::input::fold_word;
use tokio::io::AsyncReadExt as _;

use crate::billing::report::UsageReport;
use crate::billing::usage::UsageLine;
use crate::export::{ExportFormat, ExportStyle, writer};
use crate::model::choice::word_of;
use crate::store::AdminStore;

/// Lines that go to the writer together.
const BATCH_LINES: usize = 64;
/// Batches between the query and the writer. The query waits when they are all in use.
const QUEUED_BATCHES: usize = 8;
/// Bytes read from a file at a time.
const CHUNK_BYTES: usize = 64 * 1024;

/// A complete export, positioned at its beginning.
#[derive(Debug)]
pub(crate) struct ExportFile {
    pub(crate) file: File,
    pub(crate) bytes: u64,
    pub(crate) lines: u64,
}

/// `usage-acme-2026-12.xlsx`. It has only ASCII letters, digits and hyphens, so that any header can carry it.
pub(crate) fn file_name(customer: Option<&str>, period: &str, format: ExportFormat) -> String {
    let words =
        ["usage", customer.unwrap_or_default(), period].into_iter().flat_map(|text| text.split([' ', '-']));
    let words = words.map(|word| fold_word(word).replace(|c: char| !c.is_ascii_alphanumeric(), ""));
    format!("{}.{}", words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-"), word_of(&format))
}

/// Writes all lines of a report.
pub(crate) async fn export_usage(
    store: &AdminStore,
    report: &UsageReport,
    style: ExportStyle,
) -> anyhow::Result<ExportFile> {
    // A command may run without the right to write there.
    let (mut file, scratch) = match tempfile::tempfile_in(&store.dir) {
        Ok(file) => (file, store.dir.clone()),
        Err(_) => (tempfile::tempfile().context("make a temporary file")?, std::env::temp_dir()),
    };
    let (batches, queued) = sync_channel::<Vec<UsageLine>>(QUEUED_BATCHES);
    let writing = tokio::task::spawn_blocking(move || {
        let lines = queued
            .into_iter()
            .flatten()
            .map(|line| (serde_json::to_value(&line).unwrap_or_default(), line.zone));
        writer::write(&file, &style, &scratch, lines)?;
        let bytes = file.stream_position()?;
        file.rewind()?;
        anyhow::Ok((file, bytes))
    });
    let (mut batch, mut lines) = (Vec::new(), 0);
    let each = |line: UsageLine| {
        batch.push(line);
        lines += 1;
        if batch.len() == BATCH_LINES {
            batches.send(std::mem::take(&mut batch)).ok().context("the writer stopped")?;
        }
        anyhow::Ok(())
    };
    let read = report.each(each).await;
    // A writer that has stopped reports its own error.
    drop(batches.send(batch));
    drop(batches);
    let (file, bytes) = writing.await?.context("write the export")?;
    read.map(|()| ExportFile { file, bytes, lines })
}

/// Streams the rest of a file, reading only as fast as the receiver takes it.
pub(crate) fn stream_file(file: File) -> impl Stream<Item = io::Result<Bytes>> {
    futures::stream::try_unfold(tokio::fs::File::from_std(file), |mut file| async move {
        let mut piece = BytesMut::with_capacity(CHUNK_BYTES);
        let length = file.read_buf(&mut piece).await?;
        Ok::<_, io::Error>((length > 0).then(|| (piece.freeze(), file)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_name_fits_any_header() {
        assert_eq!(file_name(None, "2026-12", ExportFormat::Csv), "usage-2026-12.csv");
        let name = file_name(Some("Müller & \"Söhne\"/東京"), "2026-12", ExportFormat::Xlsx);
        assert_eq!(name, "usage-muller-sohne-2026-12.xlsx");
    }
}
