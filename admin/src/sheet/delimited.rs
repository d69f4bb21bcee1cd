//! The choice of a CSV file's delimiter: the first that yields a header.

use quire_web::sheet::DelimitedText;

use crate::sheet::collector::RowCollector;

/// Tries each delimiter. `best` receives the first attempt that finds a header, or else the one with the most headings.
pub(super) fn read(file: &[u8], best: &mut RowCollector<'_>) -> Result<(), String> {
    let text = DelimitedText::decode(file)?;

    let mut first_error = Ok(());
    for delimiter in text.delimiters() {
        let mut collector = RowCollector::new(best.rules);
        let outcome = text.read(delimiter, &mut collector);
        if collector.has_header || collector.file.headings.len() > best.file.headings.len() {
            *best = collector;
        }
        if best.has_header {
            return outcome;
        }
        first_error = first_error.and(outcome);
    }
    first_error
}
