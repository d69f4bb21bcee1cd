//! ICMP echo through `IcmpSendEcho2`, which needs no privilege and also reports the ICMP errors for its requests.
//!
//! Windows completes a request by a call on the thread that made it, while that thread waits alertably. So one thread
//! makes all requests of a [`Pinger`].

use std::ffi::c_void;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::windows::io::{AsRawHandle as _, OwnedHandle};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{io, mem, ptr};

use parking_lot::Mutex;
use tokio::sync::Notify;
use windows_sys::Win32::Foundation::{ERROR_IO_PENDING, HANDLE, INVALID_HANDLE_VALUE};
use windows_sys::Win32::NetworkManagement::IpHelper::{
    ICMP_ECHO_REPLY, IP_DEST_HOST_UNREACHABLE, IP_DEST_NET_UNREACHABLE, IP_DEST_PORT_UNREACHABLE,
    IP_OPTION_INFORMATION, IP_REQ_TIMED_OUT, IP_SUCCESS, IP_TTL_EXPIRED_TRANSIT, IcmpCloseHandle,
    IcmpCreateFile, IcmpParseReplies, IcmpSendEcho2,
};
use windows_sys::Win32::System::IO::IO_STATUS_BLOCK;
use windows_sys::Win32::System::Threading::{
    CreateEventW, INFINITE, SetEvent, SleepEx, WaitForSingleObjectEx,
};

use super::ffi::{self, size_u32};
use crate::{ECHO_REQUEST, ICMP_HEADER_BYTES, IcmpError, IcmpMessage, PingReply};

/// A router gives up on ARP after three seconds, and a printer wakes within five.
const TIMEOUT_MS: u32 = 5_000;
/// Requests that are queued, awaited, or whose reply is not read yet. Beyond that, [`Pinger::send`] fails.
const MAX_PENDING: usize = 1 << 15;

/// A handle for echo requests.
pub(super) struct IcmpHandle(pub(super) HANDLE);

// SAFETY: any thread may use and close the handle.
unsafe impl Send for IcmpHandle {}

impl IcmpHandle {
    pub(super) fn open() -> io::Result<IcmpHandle> {
        // SAFETY: the call has no precondition.
        match unsafe { IcmpCreateFile() } {
            INVALID_HANDLE_VALUE => Err(io::Error::last_os_error()),
            handle => Ok(IcmpHandle(handle)),
        }
    }
}

impl Drop for IcmpHandle {
    fn drop(&mut self) {
        // SAFETY: the handle is open, and is not used again.
        unsafe { IcmpCloseHandle(self.0) };
    }
}

/// A reply, and room for its data and for an ICMP error.
#[derive(Default)]
#[repr(C)]
pub(super) struct ReplyBuffer {
    pub(super) reply: ICMP_ECHO_REPLY,
    data: [u64; 32],
}

/// Checks that this process may ping. It sends nothing.
pub fn check_allowed() -> io::Result<()> {
    IcmpHandle::open().map(drop)
}

/// What a [`Pinger`] and its thread share.
struct Queues {
    unsent: Mutex<Vec<Ipv4Addr>>,
    /// An event that wakes the thread.
    wake: OwnedHandle,
    is_closed: AtomicBool,
    /// The requests that have not ended, whether they are sent or not.
    awaited: AtomicUsize,
    replies: Mutex<Vec<PingReply>>,
    has_replies: Notify,
}

impl Queues {
    fn wake_thread(&self) {
        // SAFETY: the handle is that of an open event.
        unsafe { SetEvent(self.wake.as_raw_handle()) };
    }
}

/// Sends IPv4 echo requests to many addresses at once.
pub struct Pinger(Arc<Queues>);

impl Pinger {
    /// Fails where [`check_allowed`] does. Each request has a buffer of its own, so no size applies.
    pub fn open(ttl: u32, _receive_buffer: usize) -> io::Result<Pinger> {
        let icmp = IcmpHandle::open()?;
        let queues = Arc::new(Queues {
            unsent: Mutex::default(),
            // SAFETY: the call opens a handle.
            wake: unsafe { ffi::own(CreateEventW(ptr::null(), 0, 0, ptr::null())) }?,
            is_closed: AtomicBool::new(false),
            awaited: AtomicUsize::new(0),
            replies: Mutex::default(),
            has_replies: Notify::new(),
        });

        let thread = PingThread { icmp, ttl: u8::try_from(ttl).unwrap_or(u8::MAX), queues: queues.clone() };
        std::thread::Builder::new().name("ping".to_owned()).spawn(move || thread.run())?;
        Ok(Pinger(queues))
    }

    /// Does nothing: Windows takes the DSCP only from a QoS policy.
    pub fn set_dscp(&self, _dscp: u8) {}

    /// Sends an echo request, unless too many are pending.
    pub fn send(&self, to: Ipv4Addr) -> io::Result<()> {
        let queues = &self.0;
        if queues.awaited.load(Ordering::Relaxed) + queues.replies.lock().len() >= MAX_PENDING {
            return Err(io::ErrorKind::WouldBlock.into());
        }

        queues.awaited.fetch_add(1, Ordering::Relaxed);
        queues.unsent.lock().push(to);
        queues.wake_thread();
        Ok(())
    }

    /// Passes received replies and errors to `on_reply`. True if none is left.
    pub fn receive(&self, on_reply: impl FnMut(PingReply)) -> bool {
        let replies = mem::take(&mut *self.0.replies.lock());
        replies.into_iter().for_each(on_reply);
        true
    }

    /// Waits until there may be a reply to read.
    pub async fn ready(&self) {
        self.0.has_replies.notified().await;
    }
}

impl Drop for Pinger {
    fn drop(&mut self) {
        self.0.is_closed.store(true, Ordering::Release);
        self.0.wake_thread();
    }
}

/// A request that the system owns until it calls [`complete`].
struct PendingEcho {
    to: Ipv4Addr,
    buffer: ReplyBuffer,
    queues: Arc<Queues>,
}

impl PendingEcho {
    /// What has come back; `None` after a timeout, and for errors that say nothing about the address.
    fn reply(&mut self) -> Option<PingReply> {
        // SAFETY: the size passed is the buffer's. The result counts only echo replies, so the status is read instead.
        unsafe { IcmpParseReplies((&raw mut self.buffer).cast(), size_u32::<ReplyBuffer>()) };
        let sender = Ipv4Addr::from(self.buffer.reply.Address.to_ne_bytes());

        let error = match self.buffer.reply.Status {
            IP_SUCCESS => return Some(PingReply::Echo(sender)),
            IP_DEST_HOST_UNREACHABLE => IcmpError::NoHost,
            IP_DEST_NET_UNREACHABLE => IcmpError::NoNetwork,
            IP_DEST_PORT_UNREACHABLE if sender != self.to => IcmpError::Rejected,
            IP_TTL_EXPIRED_TRANSIT => IcmpError::TimeExceeded,
            _ => return None,
        };
        let peer = SocketAddr::from((self.to, 0));
        Some(PingReply::Error(IcmpMessage { peer, error, sender: Some(sender.into()) }))
    }
}

impl Drop for PendingEcho {
    fn drop(&mut self) {
        self.queues.awaited.fetch_sub(1, Ordering::Relaxed);
    }
}

/// # Safety
/// `context` is a boxed [`PendingEcho`] that nothing else refers to.
unsafe extern "system" fn complete(context: *mut c_void, _status: *mut IO_STATUS_BLOCK, _reserved: u32) {
    // SAFETY: the caller guarantees the box.
    let mut echo = unsafe { Box::from_raw(context.cast::<PendingEcho>()) };

    if let Some(reply) = echo.reply() {
        echo.queues.replies.lock().push(reply);
        echo.queues.has_replies.notify_one();
    }
}

struct PingThread {
    icmp: IcmpHandle,
    ttl: u8,
    queues: Arc<Queues>,
}

impl PingThread {
    fn run(self) {
        let queues = &self.queues;
        while !queues.is_closed.load(Ordering::Acquire) {
            // SAFETY: the handle is open.
            unsafe { WaitForSingleObjectEx(queues.wake.as_raw_handle(), INFINITE, 1) };
            let unsent = mem::take(&mut *queues.unsent.lock());
            unsent.into_iter().for_each(|to| self.send(to));
        }

        // Only its completion frees a request.
        let deadline = Instant::now() + 2 * Duration::from_millis(TIMEOUT_MS.into());
        while queues.awaited.load(Ordering::Relaxed) > 0 && Instant::now() < deadline {
            // SAFETY: the call has no precondition.
            unsafe { SleepEx(TIMEOUT_MS, 1) };
        }
    }

    fn send(&self, to: Ipv4Addr) {
        let data = &ECHO_REQUEST[ICMP_HEADER_BYTES..];
        let options = IP_OPTION_INFORMATION { Ttl: self.ttl, ..Default::default() };

        // A request that fails may leave the buffer as it is, and a status of 0 means success.
        let mut buffer = ReplyBuffer::default();
        buffer.reply.Status = IP_REQ_TIMED_OUT;
        let echo = Box::into_raw(Box::new(PendingEcho { to, buffer, queues: self.queues.clone() }));

        // SAFETY: the sizes passed are those of the two buffers. The box lives until `complete`, or until the call has
        // failed, after which the system does not use it.
        unsafe {
            let result = IcmpSendEcho2(
                self.icmp.0,
                ptr::null_mut(),
                Some(complete),
                echo.cast(),
                u32::from_ne_bytes(to.octets()),
                data.as_ptr().cast(),
                data.len() as u16,
                &raw const options,
                (&raw mut (*echo).buffer).cast(),
                size_u32::<ReplyBuffer>(),
                TIMEOUT_MS,
            );
            if result == 0 && !ffi::is(&io::Error::last_os_error(), ERROR_IO_PENDING) {
                drop(Box::from_raw(echo));
            }
        }
    }
}
