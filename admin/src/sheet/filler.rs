//! Recognises the rows of a table that hold no record: totals, units and ruled lines.

use quire_web::sheet::values::{is_blank, is_total_word};

use crate::sheet::SheetColumn::{self, Color, Customer, Device, MeterDate, Mono, Serial, Site, Total};

/// Whether a row holds no record. `cells` are its texts with their columns, and `columns` are those of its table.
pub(super) fn is_filler<'a>(
    cells: impl Iterator<Item = (SheetColumn, &'a str)>,
    columns: &[SheetColumn],
) -> bool {
    let cells: Vec<(SheetColumn, &str)> =
        cells.filter(|(_, text)| text.contains(char::is_alphanumeric) && !is_blank(text)).collect();
    let Some(((_, label), rest)) = cells.split_first() else { return true };
    let has_any = |wanted: &[SheetColumn]| cells.iter().any(|(column, _)| wanted.contains(column));

    // A row of units, such as `pages`, has words in the meter columns and identifies nothing.
    if !has_any(&[Serial, Device, Customer, Site])
        && has_any(&[MeterDate, Total, Mono, Color])
        && !cells.iter().any(|(_, text)| text.contains(char::is_numeric))
    {
        return true;
    }

    // A customer may be called Total, so a totals row must have only numbers after its label, and no serial number.
    let has_only_sums = rest
        .iter()
        .all(|(column, text)| !matches!(*column, Serial | Device) && !text.contains(char::is_alphabetic));
    let is_subtotal = || {
        !has_any(&[Serial, MeterDate])
            && has_any(&[Total, Mono, Color])
            && label.split(' ').any(is_total_word)
    };
    columns.contains(&Serial) && has_only_sums && (is_total_word(label) || is_subtotal())
}
