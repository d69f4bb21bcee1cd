//! `quire coverage`: the doubts of the search, the firewall rules that may end them, and the marks that hide them.

mod compare;

use std::path::PathBuf;

use clap::Args;
use quire_web::sweep::coverage::{DOUBTS, title};

use super::output::{self, OutputFormat};
use super::remote::NodeClient;
use super::status::format_sweeps;
use crate::console::coverage::marks::{MARKS, NetworkMarkRequest};
use crate::console::coverage::{CoverageSummary, FIREWALL_RULES};

#[derive(Args, Debug)]
pub(crate) struct CoverageArgs {
    /// Compare with your list of printers: CSV or xlsx with serial numbers, addresses, host names or MAC addresses
    #[arg(long, value_name = "FILE", group = "task")]
    compare: Option<PathBuf>,
    /// With --compare: ask the missing addresses now, to learn why they do not answer
    #[arg(long, requires = "compare")]
    ask: bool,
    /// List the firewall rules that may be missing
    #[arg(long, group = "task")]
    firewall_rules: bool,
    /// Mark networks or addresses as having no printers, which ends their doubts; they are still searched
    #[arg(long, value_name = "NETWORKS", group = "task")]
    no_printers: Option<String>,
    /// Remove that mark
    #[arg(long, value_name = "NETWORKS", group = "task")]
    unmark: Option<String>,
    /// List the marked networks
    #[arg(long, group = "task")]
    marked: bool,
}

pub(super) async fn run(node: &NodeClient, args: CoverageArgs, format: OutputFormat) -> anyhow::Result<()> {
    let remove = args.unmark.is_some();

    if let Some(file) = &args.compare {
        compare::run(node, file, args.ask, format).await
    } else if let Some(networks) = args.no_printers.or(args.unmark) {
        let request = NetworkMarkRequest { networks, zone: String::new(), remove };
        node.change("control/coverage/marks", &request).await
    } else if args.marked {
        node.list("coverage/marks", MARKS, format).await
    } else if args.firewall_rules {
        node.list("coverage/firewall-rules", FIREWALL_RULES, format).await
    } else if format == OutputFormat::Table {
        print_report(node).await
    } else {
        node.list("coverage", DOUBTS, format).await
    }
}

/// Prints the summary, then a paragraph for each doubt. Their sentences are too long for a table.
async fn print_report(node: &NodeClient) -> anyhow::Result<()> {
    let coverage: CoverageSummary = node.get("api/v1/coverage/summary").await?;
    output::line(&coverage.summary)?;
    if coverage.searching {
        let status = node.status().await?;
        output::line(&format!("Search: {}", format_sweeps(&status.sweeps, status.quorum)))?;
    }

    for doubt in node.get_slow("api/v1/coverage").await? {
        let [network, zone, name, reason] =
            ["network", "zone", "name", "reason"].map(|key| output::cell(&doubt, key));
        let zone = if zone == quire_proto::id::ANY_ZONE { String::new() } else { format!(" in zone {zone}") };
        let name = if name.is_empty() { name } else { format!(" ({name})") };
        let heading = doubt["heading"].as_str().filter(|text| !text.is_empty()).unwrap_or(title(&reason));
        output::line(&format!("\n{network}{zone}{name}: {heading}"))?;

        let texts = ["what", "addresses", "fix"].map(|key| output::cell(&doubt, key));
        for text in texts.iter().filter(|text| !text.is_empty()) {
            output::line(&format!("  {text}"))?;
        }
    }
    Ok(())
}
