//! The packets of a traceroute: ICMP echo requests, the only kind whose errors Windows shows to an unprivileged process.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use windows_sys::Win32::NetworkManagement::IpHelper::{
    IP_DEST_HOST_UNREACHABLE, IP_OPTION_INFORMATION, IP_REQ_TIMED_OUT, IP_SUCCESS, IP_TTL_EXPIRED_TRANSIT,
    IcmpSendEcho,
};

use super::ffi::{self, size_u32};
use super::ping::{IcmpHandle, ReplyBuffer};
use crate::HopReply;

/// Sends packets with a limited time to live to one address.
pub struct HopProber {
    icmp: IcmpHandle,
    to: Ipv4Addr,
    timeout_ms: u32,
}

impl HopProber {
    /// Opens an ICMP handle for probing `to`. Each reply may take up to `timeout`.
    pub fn open(to: Ipv4Addr, timeout: Duration) -> io::Result<HopProber> {
        let icmp = IcmpHandle::open()?;
        Ok(HopProber { icmp, to, timeout_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX) })
    }

    /// Sends one packet, and blocks until a reply or the timeout.
    pub fn probe(&self, ttl: u32) -> io::Result<HopReply> {
        let options =
            IP_OPTION_INFORMATION { Ttl: u8::try_from(ttl).unwrap_or(u8::MAX), ..Default::default() };
        let to = u32::from_ne_bytes(self.to.octets());
        let data = [0_u8; 8];
        let mut buffer = ReplyBuffer::default();

        // SAFETY: the handle is open, and the sizes passed are those of the two buffers.
        let replies = unsafe {
            IcmpSendEcho(
                self.icmp.0,
                to,
                data.as_ptr().cast(),
                8,
                &raw const options,
                (&raw mut buffer).cast(),
                size_u32::<ReplyBuffer>(),
                self.timeout_ms,
            )
        };
        if replies == 0 {
            let timed_out = ffi::is(&io::Error::last_os_error(), IP_REQ_TIMED_OUT);
            return Ok(if timed_out { HopReply::Silence } else { HopReply::Refused });
        }

        let from = Ipv4Addr::from(buffer.reply.Address.to_ne_bytes());
        Ok(match buffer.reply.Status {
            IP_SUCCESS if from == self.to => HopReply::Arrived { ttl },
            IP_TTL_EXPIRED_TRANSIT => HopReply::Exceeded { ttl, from: from.into() },
            IP_DEST_HOST_UNREACHABLE => HopReply::NoHost { from: from.into() },
            IP_REQ_TIMED_OUT => HopReply::Silence,
            _ => HopReply::Refused,
        })
    }
}
