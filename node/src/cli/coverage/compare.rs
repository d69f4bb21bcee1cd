//! `quire coverage --compare FILE`.

use std::path::Path;

use anyhow::{Context as _, bail};
use data_encoding::BASE64;
use quire_web::input_file::{as_caller, display_name, read_bytes};
use quire_web::sweep::why::WhyOutcome;

use crate::cli::devices::why::await_answer;
use crate::cli::output::{self, Column, OutputFormat};
use crate::cli::remote::NodeClient;
use crate::console::compare::{
    COMPARED_COLUMNS, CompareRequest, ListComparison, MAX_LIST_BYTES, MissingCause, list_too_large,
};

const PATH: &str = "api/v1/coverage/compare";
const TABLE_COLUMNS: &[Column] = &[
    ("ROW", "row"),
    ("RESULT", "result"),
    ("ADDRESS", "address"),
    ("SERIAL", "serial"),
    ("LISTED", "listed"),
    ("REASON", "reason"),
];

pub(super) async fn run(
    node: &NodeClient,
    file: &Path,
    ask: bool,
    format: OutputFormat,
) -> anyhow::Result<()> {
    let context = || format!("compare with {}", display_name(file));
    let request = CompareRequest { file: read_as_base64(file).with_context(context)?, ask };
    let mut comparison: ListComparison = node.post(PATH, &request).await.with_context(context)?;

    if ask && !comparison.asking.is_empty() {
        output::print_note(&format!(
            "Addresses to ask: {}. Every 16 take about half a minute.",
            comparison.asking.len()
        ));
        for address in &comparison.asking {
            await_answer(node, *address).await?;
        }
        comparison = node.post(PATH, &CompareRequest { ask: false, ..request }).await?;
    }

    let columns = if format == OutputFormat::Table { TABLE_COLUMNS } else { COMPARED_COLUMNS };
    output::list(format, columns, &comparison.rows)?;

    for note in &comparison.notes {
        output::warn(&output::strip_control_chars(note));
    }
    output::print_note(&comparison.summary);
    if comparison.rows.iter().any(|row| row.cause == Some(MissingCause::Swept(WhyOutcome::Silent))) {
        output::print_note("To learn why addresses do not answer, run this again with --ask.");
    }
    Ok(())
}

fn read_as_base64(file: &Path) -> anyhow::Result<String> {
    let size = as_caller(file, || std::fs::metadata(file)).map_or(0, |metadata| metadata.len());
    if size > MAX_LIST_BYTES as u64 {
        bail!(list_too_large());
    }

    // A pipe has no size.
    let bytes = read_bytes(file, MAX_LIST_BYTES)?;
    if bytes.len() > MAX_LIST_BYTES {
        bail!(list_too_large());
    }
    Ok(BASE64.encode(&bytes))
}
