//! The row with the site's losses of printers: those that last, and those that have just ended.

use quire_proto::store::LossList;

use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};

/// The row's key in the meta table.
const KEY: &[u8] = b"losses";

pub fn read(tables: &(impl TableRead + ?Sized)) -> Result<LossList, TableError> {
    Ok(tables.row(Table::Meta, KEY)?.unwrap_or_default())
}

pub(crate) fn put(tables: &mut Overlay<'_>, list: &LossList) {
    tables.put(Table::Meta, KEY, list);
}
