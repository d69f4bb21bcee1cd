//! The counter pages of the printers whose mono and colour meters the demo's user can let Quire learn.

use anyhow::{Context as _, Result};
use quire_admin::model::href::percent_encode;
use quire_tests::cluster::TestCluster;
use quire_tests::fleet::Fleet;
use quire_tests::history::demo::DEMO_SITE;
use quire_tests::models::{LEARNABLE_MODEL, PRINTERS};
use quire_tests::printer::SimulatedPanel;

const MAX_PANELS: usize = 4;

/// The lines that say where the check is, and what the printers' panels show now.
pub(crate) fn lines(cluster: &TestCluster, fleet: &Fleet) -> Result<Vec<String>> {
    let model = PRINTERS[LEARNABLE_MODEL].model;
    let printers = Vec::from_iter(fleet.printers().filter(|printer| printer.model == model).take(MAX_PANELS));
    if printers.is_empty() || cluster.nodes().is_empty() {
        return Ok(Vec::new());
    }

    let console = cluster.admin().context("no Web Admin runs")?.console;
    let query = format!("site={}&q={}", percent_encode(DEMO_SITE), percent_encode(model));
    let mut lines = vec![
        format!("learn      the {model} reports only a total: log in, and choose Learn the meters at"),
        format!("           http://{console}/usage/checks?{query}"),
    ];

    for printer in printers {
        let serial = printer.serial.as_deref().unwrap_or_default();
        let SimulatedPanel { mono, color } = fleet.panel(printer);
        lines.push(format!("panel      {serial} shows mono {mono} and colour {color}; p looks again"));
    }
    Ok(lines)
}
