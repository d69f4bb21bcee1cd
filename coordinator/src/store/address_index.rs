//! Devices by where they live: follows whatever a command did to the devices table.
//!
//! Kept here and not where devices are written, so that no new command can forget it.

use bytes::Bytes;
use prost::Message as _;

use crate::store::projection::Home;
use crate::store::rows::place_key;
use crate::store::tables::{Fault, Overlay, Read as _, Table};

/// Brings [`Table::Places`] up to date with the devices written since the last call.
pub(crate) fn follow(tables: &mut Overlay<'_>) -> Result<(), Fault> {
    for (id, before) in tables.take_devices()? {
        let after = tables.get(Table::Devices, &id)?;
        let (before, after) = (home(before)?, home(after)?);
        if before == after {
            continue;
        }
        if let Some(home) = before {
            tables.delete(Table::Places, &place(&home, &id));
        }
        if let Some(home) = after {
            tables.put_bytes(Table::Places, &place(&home, &id), id);
        }
    }
    Ok(())
}

fn home(stored: Option<Bytes>) -> Result<Option<Home>, Fault> {
    let damaged = |reason| Fault::Damaged { table: Table::Devices, reason };
    stored.map(|stored| Home::decode(stored).map_err(damaged)).transpose()
}

fn place(home: &Home, id: &[u8]) -> Vec<u8> {
    let [zone, address, id] = [&home.zone[..], &home.address[..], id].map(String::from_utf8_lossy);
    place_key(&zone, &address, &id)
}
