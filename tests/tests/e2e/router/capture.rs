//! A record of the IPv4 packets that arrive at the router, with the kernel's times.

use std::io::IoSliceMut;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Result;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt};
use nix::sys::time::{TimeVal, TimeValLike as _};
use parking_lot::Mutex;
use quire_tests::ber::BerRequest;
use quire_tests::netns::in_netns;
use quire_tests::routed::RoutedLab;
use socket2::{Domain, Protocol, Socket, Type};

const ETHERTYPE_IPV4: u16 = 0x0800;
const UDP: u8 = 17;
const UDP_HEADER_BYTES: usize = 8;
/// The kernel's queue holds all packets of a test, so a busy machine loses none.
const QUEUE_BYTES: usize = 64 << 20;

#[derive(Clone, Debug)]
pub(super) struct CapturedPacket {
    pub(super) at: Duration,
    pub(super) to: Ipv4Addr,
    pub(super) community: Option<String>,
}

/// Its thread ends when it is dropped.
pub(super) struct RouterCapture(Arc<Mutex<Vec<CapturedPacket>>>);

impl RouterCapture {
    pub(super) fn start(lab: &RoutedLab) -> Result<RouterCapture> {
        let protocol = Protocol::from(i32::from(ETHERTYPE_IPV4.to_be()));
        let socket =
            in_netns(Some(&lab.name_of("r1")), || Socket::new(Domain::PACKET, Type::DGRAM, Some(protocol)))??;
        socket.set_read_timeout(Some(Duration::from_millis(200)))?;
        setsockopt(&socket, sockopt::ReceiveTimestamp, &true)?;
        setsockopt(&socket, sockopt::RcvBufForce, &QUEUE_BYTES)
            .or_else(|_| setsockopt(&socket, sockopt::RcvBuf, &QUEUE_BYTES))?;

        let packets = Arc::default();
        let shared: Weak<Mutex<Vec<CapturedPacket>>> = Arc::downgrade(&packets);
        std::thread::spawn(move || {
            while let Some(packets) = shared.upgrade() {
                let packet = receive(&socket);
                packets.lock().extend(packet);
            }
        });
        Ok(RouterCapture(packets))
    }

    /// The number of packets so far, which marks a moment for [`Self::since`].
    pub(super) fn count(&self) -> usize {
        self.0.lock().len()
    }

    pub(super) fn since(
        &self,
        count: usize,
        is_wanted: impl Fn(&CapturedPacket) -> bool,
    ) -> Vec<CapturedPacket> {
        self.0.lock()[count..].iter().filter(|packet| is_wanted(packet)).cloned().collect()
    }
}

/// `None` after the socket's timeout.
fn receive(socket: &Socket) -> Option<CapturedPacket> {
    let mut bytes = [0; 1_500];
    let mut control = nix::cmsg_space!(TimeVal);
    let mut buffers = [IoSliceMut::new(&mut bytes)];
    let message =
        recvmsg::<()>(socket.as_raw_fd(), &mut buffers, Some(&mut control), MsgFlags::empty()).ok()?;
    let Some(ControlMessageOwned::ScmTimestamp(at)) = message.cmsgs().ok()?.next() else { return None };
    let length = message.bytes;

    let address =
        |offset: usize| Ipv4Addr::new(bytes[offset], bytes[offset + 1], bytes[offset + 2], bytes[offset + 3]);
    let header_bytes = 4 * usize::from(bytes[0] & 0x0F);
    let payload = bytes.get(header_bytes + UDP_HEADER_BYTES..length).filter(|_| bytes[9] == UDP);

    let mut request = BerRequest::default();
    let is_request = payload.and_then(|payload| request.read(payload)).is_some();
    Some(CapturedPacket {
        at: Duration::from_micros(at.num_microseconds().unsigned_abs()),
        to: address(16),
        community: is_request.then(|| String::from_utf8_lossy(&request.community).into_owned()),
    })
}
