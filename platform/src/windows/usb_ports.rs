//! The USB device behind each port of the spooler, from the device tree. No device is opened.
//!
//! The driver usbprint adds a child with the port's name to each printer. Its parent is the USB device, or one interface
//! of a device that also scans.

use std::collections::BTreeMap;
use std::{io, ptr};

use windows_sys::Win32::Devices::DeviceAndDriverInstallation::{
    DICS_FLAG_GLOBAL, DIGCF_ALLCLASSES, DIGCF_PRESENT, DIREG_DEV, HDEVINFO, SP_DEVINFO_DATA,
    SetupDiDestroyDeviceInfoList, SetupDiEnumDeviceInfo, SetupDiGetClassDevsW, SetupDiGetDevicePropertyW,
    SetupDiOpenDevRegKey, SetupDiOpenDeviceInfoW,
};
use windows_sys::Win32::Devices::Properties::{DEVPKEY_Device_BusReportedDeviceDesc, DEVPKEY_Device_Parent};
use windows_sys::Win32::Foundation::{DEVPROPKEY, INVALID_HANDLE_VALUE};
use windows_sys::Win32::System::Registry::{KEY_QUERY_VALUE, RegCloseKey};

use super::ffi::{self, check, size_u32, wide};
use crate::SpoolerUsbDevice;

/// Limit on the printers that are looked at.
const MAX_PRINTERS: u32 = 256;
/// In the instance ID of one interface of a device.
const INTERFACE_MARK: &str = "&MI_";

/// The printers that are plugged in, by their ports, such as `USB001`.
pub(super) fn devices_by_port() -> io::Result<BTreeMap<String, SpoolerUsbDevice>> {
    let set = DeviceSet::present("USBPRINT")?;
    // All are listed first, because opening a parent adds it to the set.
    let printers: Vec<_> = (0..MAX_PRINTERS).map_while(|index| set.device_at(index)).collect();

    Ok(printers.iter().filter_map(|printer| set.port(printer).zip(set.usb_device(printer))).collect())
}

struct DeviceSet(HDEVINFO);

impl DeviceSet {
    /// The connected devices of a bus.
    fn present(bus: &str) -> io::Result<DeviceSet> {
        let bus = wide(bus);
        // SAFETY: `bus` is a terminated string, and the other pointers may be null.
        let set = unsafe {
            SetupDiGetClassDevsW(ptr::null(), bus.as_ptr(), ptr::null_mut(), DIGCF_ALLCLASSES | DIGCF_PRESENT)
        };
        if set == INVALID_HANDLE_VALUE as HDEVINFO {
            Err(io::Error::last_os_error())
        } else {
            Ok(DeviceSet(set))
        }
    }

    fn device_at(&self, index: u32) -> Option<SP_DEVINFO_DATA> {
        let mut device = empty_device();
        // SAFETY: the set is open, and `device` states its size.
        check(unsafe { SetupDiEnumDeviceInfo(self.0, index, &raw mut device) }).ok().map(|()| device)
    }

    fn open(&self, instance_id: &str) -> Option<SP_DEVINFO_DATA> {
        let id = wide(instance_id);
        let mut device = empty_device();
        // SAFETY: the set is open, `id` is a terminated string, and `device` states its size.
        let opened =
            unsafe { SetupDiOpenDeviceInfoW(self.0, id.as_ptr(), ptr::null_mut(), 0, &raw mut device) };
        check(opened).ok().map(|()| device)
    }

    /// A property whose type is a string.
    fn text(&self, device: &SP_DEVINFO_DATA, key: &DEVPROPKEY) -> Option<String> {
        let mut buffer = [0_u16; 512];
        let mut kind = 0;

        // SAFETY: the set is open, and the size passed is the buffer's.
        let read = unsafe {
            let bytes = size_u32::<[u16; 512]>();
            let start = buffer.as_mut_ptr().cast();
            SetupDiGetDevicePropertyW(self.0, device, key, &raw mut kind, start, bytes, ptr::null_mut(), 0)
        };
        check(read).ok().map(|()| ffi::text_in(&buffer))
    }

    fn port(&self, printer: &SP_DEVINFO_DATA) -> Option<String> {
        // SAFETY: the set is open, and the key is closed after its use.
        unsafe {
            let key = SetupDiOpenDevRegKey(self.0, printer, DICS_FLAG_GLOBAL, 0, DIREG_DEV, KEY_QUERY_VALUE);
            if key == INVALID_HANDLE_VALUE {
                return None;
            }

            let port = ffi::registry_text_below(key, "", "PortName");
            RegCloseKey(key);
            port
        }
    }

    fn usb_device(&self, printer: &SP_DEVINFO_DATA) -> Option<SpoolerUsbDevice> {
        let mut instance_id = self.text(printer, &DEVPKEY_Device_Parent)?;
        if instance_id.contains(INTERFACE_MARK) {
            instance_id = self.text(&self.open(&instance_id)?, &DEVPKEY_Device_Parent)?;
        }

        let product = self.text(&self.open(&instance_id)?, &DEVPKEY_Device_BusReportedDeviceDesc);
        Some(SpoolerUsbDevice { instance_id, product })
    }
}

impl Drop for DeviceSet {
    fn drop(&mut self) {
        // SAFETY: the set is open, and is not used again.
        unsafe { SetupDiDestroyDeviceInfoList(self.0) };
    }
}

fn empty_device() -> SP_DEVINFO_DATA {
    SP_DEVINFO_DATA { cbSize: size_u32::<SP_DEVINFO_DATA>(), ..Default::default() }
}
