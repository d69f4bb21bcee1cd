//! The last lines of all nodes' logs, for the Web Admin's `log` job. They are scrubbed like those of a bundle.

use quire_cluster::{Cluster, recent_log};
use quire_coordinator::privacy::hidden::HiddenNetworks;
use quire_coordinator::store::tables::TableError;
use quire_coordinator::store::{rows, settings_text};
use quire_proto::upstream::SiteLogLine;

use super::fetch_logs;
use super::mask::Scrubber;
use crate::privacy;

const MAX_LINES: usize = 200;

/// Oldest first. A node that does not answer has one line at the end, which says so.
pub(in crate::console) async fn last_lines(cluster: &Cluster) -> Result<Vec<SiteLogLine>, TableError> {
    let mut logs = fetch_logs(cluster).await;
    logs.push((cluster.me().name.clone(), Ok(recent_log::last_lines())));

    let tables = cluster.view();
    let meta = rows::meta(&tables)?;
    let settings = settings_text::toml(&tables)?;
    let mut scrubber = Scrubber::new(&quire_cluster::settings_secrets(&cluster.keys(), &settings), &settings);
    scrubber.hidden = HiddenNetworks::load(&tables, &meta)?;
    scrubber.privacy = privacy::site_masker(&tables, &meta)?;

    let mut lines = Vec::new();
    let mut missing = Vec::new();
    for (node, log) in logs {
        match log {
            Ok(log) => {
                let visible = log.into_iter().rev().filter(|line| !scrubber.hidden.has_address_in(line));
                lines.extend(visible.take(MAX_LINES).map(|text| SiteLogLine { node: node.clone(), text }));
            }
            Err(why) => missing.push(SiteLogLine { node, text: format!("its log is missing: {why}") }),
        }
    }

    // Each line begins with its time in UTC.
    lines.sort_by(|one, other| one.text.cmp(&other.text));
    lines.append(&mut missing);
    lines.drain(..lines.len().saturating_sub(MAX_LINES));

    for line in &mut lines {
        line.text = scrubber.scrub_text(&line.text);
    }
    Ok(lines)
}
