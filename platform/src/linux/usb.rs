//! Requests to USB printers through usbfs, and the node's connection to the service that may send them.
//!
//! Invariant: no interface of the printer class is claimed or written to, and no driver is detached. GET_DEVICE_ID is the
//! only request of that class which Linux allows without a claim, so GET_PORT_STATUS is not sent.

use std::io;
use std::path::Path;
use std::time::Duration;

use nusb::descriptors::{ConfigurationDescriptor, InterfaceDescriptor, TransferType};
use nusb::transfer::{Buffer, Bulk, ControlIn, ControlType, Direction, In, Out, Recipient, TransferError};
use nusb::{Device, Endpoint, MaybeFuture as _};
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;

const PRINTER_CLASS: u8 = 7;
/// Class, subclass and protocol of the interface on which HP's printers serve their LEDM pages.
const WEB_INTERFACE: [u8; 3] = [0xff, 4, 1];

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A multiple of every packet size.
const TRANSFER_BYTES: usize = 16 * 1024;

/// Connects to the service's socket, and returns at most `max_bytes` of what it writes.
pub async fn read_service(socket: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut reply = Vec::new();
    UnixStream::connect(socket).await?.take(max_bytes).read_to_end(&mut reply).await?;
    Ok(reply)
}

/// Opens the device that has this name in sysfs, such as `1-2`.
fn open(name: &str) -> io::Result<Device> {
    let found = nusb::list_devices().wait()?.find(|device| device.sysfs_path().ends_with(name));
    let device = found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "it has been unplugged"))?;
    Ok(device.open().wait()?)
}

/// A printer's IEEE 1284 id, by GET_DEVICE_ID (USB printer class 1.1, section 4.2.1). This blocks.
pub fn device_id(name: &str) -> io::Result<Vec<u8>> {
    const GET_DEVICE_ID: u8 = 0;
    const LENGTH_BYTES: usize = 2;

    let device = open(name)?;
    let active = device.active_configuration()?;
    let position =
        device.configurations().position(|it| it.configuration_value() == active.configuration_value());
    let Some(setting) = active.interface_alt_settings().find(|setting| setting.class() == PRINTER_CLASS)
    else {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "it has no interface of the printer class"));
    };

    let request = ControlIn {
        control_type: ControlType::Class,
        recipient: Recipient::Interface,
        request: GET_DEVICE_ID,
        value: position.and_then(|position| u16::try_from(position).ok()).unwrap_or(0),
        index: u16::from_be_bytes([setting.interface_number(), setting.alternate_setting()]),
        length: 1023,
    };
    let answer = device.control_in(request, REQUEST_TIMEOUT).wait()?;
    // The length is ignored, because some printers send its bytes in the wrong order.
    Ok(answer.get(LENGTH_BYTES..).unwrap_or_default().to_vec())
}

/// The number of an interface, and the addresses of its bulk endpoints.
#[derive(Debug, PartialEq, Eq)]
struct BulkInterface {
    number: u8,
    input: u8,
    output: u8,
}

/// The first web interface that shares neither its number nor an endpoint with any setting of the printer class.
fn find_web_interface(configuration: &ConfigurationDescriptor<'_>) -> Option<BulkInterface> {
    let is_used_for_printing = |web: &BulkInterface| {
        configuration.interface_alt_settings().filter(|setting| setting.class() == PRINTER_CLASS).any(
            |setting| {
                setting.interface_number() == web.number
                    || setting
                        .endpoints()
                        .any(|endpoint| [web.input, web.output].contains(&endpoint.address()))
            },
        )
    };

    let settings = configuration.interface_alt_settings();
    settings.filter_map(|setting| as_web_interface(&setting)).find(|web| !is_used_for_printing(web))
}

fn as_web_interface(setting: &InterfaceDescriptor<'_>) -> Option<BulkInterface> {
    if [setting.class(), setting.subclass(), setting.protocol()] != WEB_INTERFACE
        || setting.alternate_setting() != 0
    {
        return None;
    }

    let address = |direction: Direction| {
        let mut bulk = setting.endpoints().filter(|endpoint| endpoint.transfer_type() == TransferType::Bulk);
        bulk.find(|endpoint| endpoint.direction() == direction).map(|endpoint| endpoint.address())
    };
    Some(BulkInterface {
        number: setting.interface_number(),
        input: address(Direction::In)?,
        output: address(Direction::Out)?,
    })
}

/// The interface of an HP printer's web server, which is claimed until this is dropped. Its methods block.
pub struct UsbWebInterface {
    input: Endpoint<Bulk, In>,
    output: Endpoint<Bulk, Out>,
}

impl UsbWebInterface {
    /// Fails if another program has the interface.
    pub fn claim(name: &str) -> io::Result<UsbWebInterface> {
        let device = open(name)?;
        let Some(web) = find_web_interface(&device.active_configuration()?) else {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "its pages have no interface of their own",
            ));
        };

        let interface = device.claim_interface(web.number).wait()?;
        Ok(UsbWebInterface { input: interface.endpoint(web.input)?, output: interface.endpoint(web.output)? })
    }

    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        Ok(self.output.transfer_blocking(Buffer::from(bytes), REQUEST_TIMEOUT).status?)
    }

    /// What arrives within `timeout`, which may be nothing.
    pub fn receive(&mut self, timeout: Duration) -> io::Result<Vec<u8>> {
        let transfer = self.input.transfer_blocking(Buffer::new(TRANSFER_BYTES), timeout);
        match transfer.status {
            Ok(()) | Err(TransferError::Cancelled) => Ok(transfer.buffer.to_vec()),
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRINTING: [u8; 3] = [PRINTER_CLASS, 1, 2];

    /// The descriptors of a setting with two bulk endpoints of this number.
    fn setting(interface: u8, alternate: u8, [class, subclass, protocol]: [u8; 3], endpoint: u8) -> Vec<u8> {
        let mut bytes = vec![9, 4, interface, alternate, 2, class, subclass, protocol, 0];
        for address in [endpoint, endpoint | 0x80] {
            bytes.extend([7, 5, address, 2, 0, 2, 0]);
        }
        bytes
    }

    fn chosen(settings: &[Vec<u8>]) -> Option<BulkInterface> {
        let mut bytes = vec![9, 2, 0, 0, 3, 1, 0, 0xc0, 1];
        bytes.extend(settings.concat());
        bytes[2] = u8::try_from(bytes.len()).unwrap();
        find_web_interface(&ConfigurationDescriptor::new(&bytes).unwrap())
    }

    #[test]
    fn usb_web_interface_is_chosen_only_if_it_shares_nothing_with_the_printer_class() {
        let printing = || setting(0, 0, PRINTING, 1);
        let web = || setting(2, 0, WEB_INTERFACE, 3);
        let expected = Some(BulkInterface { number: 2, input: 0x83, output: 3 });

        assert_eq!(chosen(&[printing(), web()]), expected);
        assert_eq!(chosen(&[printing()]), None);
        assert_eq!(
            chosen(&[printing(), setting(1, 0, WEB_INTERFACE, 1)]),
            None,
            "the print channel's endpoints"
        );

        let shared = [setting(1, 0, WEB_INTERFACE, 2), setting(1, 1, [PRINTER_CLASS, 1, 4], 4), web()];
        assert_eq!(chosen(&shared[..2]), None);
        assert_eq!(chosen(&shared), expected);
    }
}
