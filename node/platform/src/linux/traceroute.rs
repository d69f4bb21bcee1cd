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

/// Traceroute's usual ports, which are closed. The port tells which datagram an ICMP message is about.
const FIRST_PORT: u16 = 33_434;

/// Sends packets with a limited time to live to one address.
pub struct HopProber {
    socket: UdpSocket,
    to: Ipv4Addr,
}

impl HopProber {
    /// Prepares the packets to `to`, whose replies may take `timeout`.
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
        // An ICMP message about an earlier datagram may surface here; it is in the queue, too.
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
        let ttl = message.address.map_or(0, |asked| u32::from(asked.port().saturating_sub(FIRST_PORT)));
        let icmp = message.cmsgs()?.find_map(|message| match message {
            ControlMessageOwned::Ipv4RecvErr(error, Some(from)) => {
                Some((error.ee_origin, error.ee_type, error.ee_code, SockaddrIn::from(from).ip()))
            }
            _ => None,
        });
        Ok(match icmp {
            // RFC 792: time exceeded in transit; port and host unreachable.
            Some((SO_EE_ORIGIN_ICMP, 11, 0, from)) => HopReply::Exceeded { ttl, from: from.into() },
            Some((SO_EE_ORIGIN_ICMP, 3, 3, from)) if from == self.to && ttl > 0 => HopReply::Arrived { ttl },
            Some((SO_EE_ORIGIN_ICMP, 3, 1, from)) => HopReply::NoHost { from: from.into() },
            Some(_) => HopReply::Refused,
            None => HopReply::Silence,
        })
    }
}
