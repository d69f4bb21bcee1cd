//! The list of a site's devices, and its CSV download. The database searches, sorts and pages it.

use std::io::{Seek as _, Write as _};

use anyhow::Context as _;
use askama::Template;
use axum::body::Body;
use axum::extract::{Path, Query};
use axum::response::IntoResponse as _;
use quire_web::columns::DEVICES;
use serde::Deserialize;

use super::{SiteHeader, SiteResult, render};
use crate::cli::columns::with_site;
use crate::cli::print::{ListingFormat, ListingWriter};
use crate::console::jobs::FollowedJob;
use crate::console::listing::{DeviceOrder, DeviceQuery};
use crate::console::pages::usage::stream_file;
use crate::console::pages::{DeviceOnPage, percent_encode};
use crate::console::table::{TableColumn, TableHead, UTF8_BOM, csv_headers};
use crate::console::{AdminCaller, PageFrame};

const ROWS_PER_PAGE: u32 = 100;
/// Devices that a download reads with one query.
const EXPORT_BATCH: u32 = 5_000;

/// The columns of `device_row` in `look.html`, with their sort keys.
pub(super) const DEVICE_COLUMNS: [TableColumn; 8] = [
    ("model", "Device", ""),
    ("address", "Address", "extra"),
    ("serial", "Serial", "extra"),
    ("location", "Location", "extra"),
    ("status", "Status", ""),
    ("supplies", "Supplies", ""),
    ("total", "Total", "number extra"),
    ("metered", "Last read", "extra"),
];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct DeviceListQuery {
    q: String,
    sort: String,
    desc: bool,
    page: u32,
    /// `csv` downloads all matching devices.
    format: String,
}

#[derive(Template)]
#[template(path = "site/devices.html")]
struct DevicesPage {
    frame: PageFrame,
    head: SiteHeader,
    query: DeviceListQuery,
    heads: Vec<TableHead>,
    devices: Vec<DeviceOnPage>,
    total: u64,
    from: u64,
    to: u64,
    earlier: Option<String>,
    later: Option<String>,
}

pub(super) async fn show(
    caller: AdminCaller,
    Path(site): Path<String>,
    Query(followed): Query<FollowedJob>,
    Query(query): Query<DeviceListQuery>,
) -> SiteResult {
    let head = SiteHeader::load(&caller, &site, "/devices", &followed).await?;
    let chosen = DeviceOrder::ALL.into_iter().find(|(word, _)| *word == query.sort);
    let (sort, order) = chosen.unwrap_or(("model", DeviceOrder::Model));
    let matching = DeviceQuery {
        site: Some(head.site.name.clone()),
        text: Some(query.q.trim().to_owned()).filter(|text| !text.is_empty()),
        ..DeviceQuery::default()
    };
    if query.format == "csv" {
        return download(&caller, matching).await;
    }
    let total = caller.store.count_devices(&matching).await?;
    // Devices may have left the list since the link was made.
    let page = query.page.min(last_page(total));
    let offset = page.saturating_mul(ROWS_PER_PAGE);
    let shown = DeviceQuery { order, descending: query.desc, limit: ROWS_PER_PAGE, offset, ..matching };
    let lines = caller.store.devices(&shown).await?;
    let (from, to) = (u64::from(offset), u64::from(offset) + lines.len() as u64);
    let href = |sort: &str, desc: bool, page: u32| {
        format!("?q={}&sort={sort}&desc={desc}&page={page}", percent_encode(&query.q))
    };
    let direction = if query.desc { "descending" } else { "ascending" };
    let heads = DEVICE_COLUMNS.map(|(key, label, class)| TableHead {
        label,
        class,
        href: href(key, key == sort && !query.desc, 0),
        sorted: if key == sort { direction } else { "none" },
    });
    render(&DevicesPage {
        frame: caller.frame(),
        head,
        heads: heads.into(),
        earlier: page.checked_sub(1).map(|page| href(sort, query.desc, page)),
        later: (to < total).then(|| href(sort, query.desc, page + 1)),
        devices: lines.iter().map(DeviceOnPage::of).collect(),
        total,
        from: if to > from { from + 1 } else { from },
        to,
        query,
    })
}

/// The page that has the last of so many devices.
fn last_page(devices: u64) -> u32 {
    u32::try_from(devices.saturating_sub(1) / u64::from(ROWS_PER_PAGE)).unwrap_or(u32::MAX)
}

/// A site may have a million devices, so the list goes through an unnamed file.
async fn download(caller: &AdminCaller, matching: DeviceQuery) -> SiteResult {
    let mut file = tempfile::tempfile_in(&caller.store.dir).context("make a file in the data directory")?;
    file.write_all(UTF8_BOM).context("begin the file")?;
    let mut writer =
        ListingWriter::new(ListingFormat::Csv, &with_site(DEVICES, ListingFormat::Csv), &mut file)?;
    let mut batch = DeviceQuery { limit: EXPORT_BATCH, ..matching };
    loop {
        let lines = caller.store.devices(&batch).await?;
        lines.iter().try_for_each(|line| writer.line(line))?;
        let Some(last) = lines.last().filter(|_| lines.len() == EXPORT_BATCH as usize) else { break };
        batch.after = Some((last.id.clone(), last.key));
    }
    writer.finish()?;
    file.rewind().context("go back to the file's beginning")?;
    Ok((csv_headers("devices"), Body::from_stream(stream_file(file))).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_page_is_behind_the_last_device() {
        assert_eq!([0, 1, 100, 101].map(last_page), [0, 0, 0, 1]);
    }
}
