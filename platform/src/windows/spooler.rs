//! The print spooler's queues on USB and parallel ports. No printer or port is opened, and no job is read.

use std::{io, ptr};

use windows_sys::Win32::Foundation::ERROR_INSUFFICIENT_BUFFER;
use windows_sys::Win32::Graphics::Printing::{
    EnumPrintersW, PRINTER_ATTRIBUTE_FAX, PRINTER_ATTRIBUTE_WORK_OFFLINE, PRINTER_ENUM_LOCAL,
    PRINTER_INFO_2W, PRINTER_STATUS_OFFLINE,
};

use super::{ffi, usb_ports};
use crate::SpoolerQueue;

/// The first call only returns the size, and a queue may be added before the second.
const MAX_TRIES: usize = 4;

/// The queues whose printers are attached and online. The spooler sets a queue offline when its printer is unplugged.
pub(super) fn attached_queues() -> io::Result<Vec<SpoolerQueue>> {
    // Without the device tree, the queues still show which printers there are.
    let usb_devices = usb_ports::devices_by_port().unwrap_or_default();
    let mut bytes = 0_u32;
    let mut count = 0;

    for _ in 0..MAX_TRIES {
        // The buffer is made of `u64`s, to align the entries.
        let mut buffer = vec![0_u64; (bytes as usize).div_ceil(8)];
        let start = if bytes == 0 { ptr::null_mut() } else { buffer.as_mut_ptr().cast() };
        // SAFETY: the buffer has `bytes` bytes.
        let listed = ffi::check(unsafe {
            EnumPrintersW(PRINTER_ENUM_LOCAL, ptr::null(), 2, start, bytes, &raw mut bytes, &raw mut count)
        });
        match listed {
            Err(error) if ffi::is(&error, ERROR_INSUFFICIENT_BUFFER) => continue,
            listed => listed?,
        }

        // SAFETY: the buffer begins with `count` entries, and outlives `entries`.
        let entries =
            unsafe { std::slice::from_raw_parts(buffer.as_ptr().cast::<PRINTER_INFO_2W>(), count as usize) };
        let queues = entries.iter().filter(|entry| is_online_printer(entry)).map(|entry| {
            // SAFETY: the strings are null, or follow the entries in the buffer.
            let [name, port, driver] = [entry.pPrinterName, entry.pPortName, entry.pDriverName]
                .map(|text| unsafe { ffi::text(text) });
            SpoolerQueue { usb: usb_devices.get(&port).cloned(), name, port, driver }
        });
        return Ok(queues.filter(is_attached).collect());
    }

    Err(io::Error::other("the list of queues keeps growing"))
}

fn is_online_printer(entry: &PRINTER_INFO_2W) -> bool {
    entry.Attributes & (PRINTER_ATTRIBUTE_WORK_OFFLINE | PRINTER_ATTRIBUTE_FAX) == 0
        && entry.Status & PRINTER_STATUS_OFFLINE == 0
}

/// True for a port such as `USB001`, `DOT4_001` or `LPT1:`.
fn is_attached(queue: &SpoolerQueue) -> bool {
    let port = queue.port.to_ascii_uppercase();
    let number = ["USB", "DOT4_", "LPT"].iter().find_map(|kind| port.strip_prefix(kind));
    number.is_some_and(|number| number.trim_end_matches(':').parse::<u32>().is_ok())
}
