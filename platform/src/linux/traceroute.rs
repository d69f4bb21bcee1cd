//! The packets of a traceroute: UDP datagrams to unused ports. No privilege is needed, because the kernel delivers the ICMP
//! replies through IP_RECVERR.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::{SO_EE_ORIGIN_ICMP, sock_extended_err, sockaddr_in};
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, setsockopt, sockopt::Ipv4RecvErr,
};

use crate::HopReply;

/// The first of traceroute's usual ports, which are closed. The port shows which datagram an ICMP message is about.
const FIRST_PORT: u16 = 33_434;

// ICMP types and codes of RFC 792.
const DESTINATION_UNREACHABLE: u8 = 3;
const HOST_UNREACHABLE: u8 = 1;
const PORT_UNREACHABLE: u8 = 3;
const TIME_EXCEEDED: u8 = 11;
const TTL_EXCEEDED_IN_TRANSIT: u8 = 0;

/// Sends packets with a limited time to live to one address.
pub struct HopProber {
    socket: UdpSocket,
    to: Ipv4Addr,
}

impl HopProber {
    /// Opens a socket for probing `to`. Each reply may take up to `timeout`.
    pub fn open(to: Ipv4Addr, timeout: Duration) -> io::Result<HopProber> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        setsockopt(&socket, Ipv4RecvErr, &true)?;
        socket.set_read_timeout(Some(timeout))?;
        Ok(HopProber { socket, to })
    }

    /// Sends one packet, and blocks until a reply or the timeout.
    pub fn probe(&self, ttl: u32) -> io::Result<HopReply> {
        self.socket.set_ttl(ttl)?;
        let port = FIRST_PORT + u16::try_from(ttl).unwrap_or(0);

        // An ICMP error for an earlier datagram may be returned here. It is in the error queue, too.
        if let Err(error) = self.socket.send_to(&[0; 8], SocketAddrV4::new(self.to, port)) {
            tracing::trace!(to = %self.to, %error, "an earlier error surfaced");
        }

        self.receive_reply()
    }

    fn receive_reply(&self) -> io::Result<HopReply> {
        // Wakes for a datagram, for an ICMP message (as the socket's error), or at the timeout.
        if let Ok((_, from)) = self.socket.recv_from(&mut [0; 64])
            && from.ip() == IpAddr::V4(self.to)
        {
            return Ok(HopReply::Arrived { ttl: u32::from(from.port().saturating_sub(FIRST_PORT)).max(1) });
        }

        self.read_error_queue()
    }

    fn read_error_queue(&self) -> io::Result<HopReply> {
        let mut bytes = [0; 64];
        let mut parts = [IoSliceMut::new(&mut bytes)];
        let mut space = nix::cmsg_space!(sock_extended_err, sockaddr_in);
        let flags = MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT;
        let message =
            match recvmsg::<SockaddrIn>(self.socket.as_raw_fd(), &mut parts, Some(&mut space), flags) {
                Ok(message) => message,
                Err(Errno::EAGAIN) => return Ok(HopReply::Silence),
                Err(error) => return Err(error.into()),
            };

        let ttl = message.address.map_or(0, |target| u32::from(target.port().saturating_sub(FIRST_PORT)));
        let icmp = message.cmsgs()?.find_map(|message| match message {
            ControlMessageOwned::Ipv4RecvErr(error, Some(from)) => Some((error, SockaddrIn::from(from).ip())),
            _ => None,
        });
        let Some((error, from)) = icmp else { return Ok(HopReply::Silence) };
        if error.ee_origin != SO_EE_ORIGIN_ICMP {
            return Ok(HopReply::Refused);
        }

        Ok(match (error.ee_type, error.ee_code) {
            (TIME_EXCEEDED, TTL_EXCEEDED_IN_TRANSIT) => HopReply::Exceeded { ttl, from: from.into() },
            (DESTINATION_UNREACHABLE, PORT_UNREACHABLE) if from == self.to && ttl > 0 => {
                HopReply::Arrived { ttl }
            }
            (DESTINATION_UNREACHABLE, HOST_UNREACHABLE) => HopReply::NoHost { from: from.into() },
            _ => HopReply::Refused,
        })
    }
}
