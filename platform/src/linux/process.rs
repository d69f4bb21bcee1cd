//! This process: its heap, its signals, and the user who runs it.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::advice::SERVICE_DATA_DIR;
use crate::{ServiceManager, StopSignal};

/// The node's allocator. With glibc's, three replicas commit a third fewer devices, and a node that knows 100,000
/// devices takes 80 MB more. RocksDB keeps glibc's: with one allocator for everything, programs hang under
/// libfaketime, which tests use to make the clock jump.
#[cfg(feature = "jemalloc")]
pub use tikv_jemallocator::Jemalloc as Heap;

#[cfg(not(feature = "jemalloc"))]
pub use std::alloc::System as Heap;

/// jemalloc's options, which it reads from this symbol. More than two arenas would retain the memory that a burst of
/// reads has freed. Memory that stays unused for a second is returned to the kernel.
#[cfg(feature = "jemalloc")]
#[expect(unsafe_code, reason = "the name is jemalloc's, which declares it as a weak pointer to a C string")]
#[unsafe(export_name = "_rjem_malloc_conf")]
#[used]
static HEAP_OPTIONS: &u8 = &c"narenas:2,dirty_decay_ms:1000,muzzy_decay_ms:0".to_bytes_with_nul()[0];

/// The longest time by which a timer of an idle machine is late.
pub const TIMER_TICK: Duration = Duration::from_millis(1);

/// Does nothing, because Linux timers are already accurate to a millisecond.
pub fn use_fine_timers() {}

/// Receives SIGINT and SIGTERM, which then no longer terminate the process.
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    pub fn listen() -> io::Result<StopSignals> {
        Ok(StopSignals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    pub async fn recv(&mut self) -> StopSignal {
        tokio::select! {
            _ = self.interrupt.recv() => StopSignal::Interrupt,
            _ = self.terminate.recv() => StopSignal::Terminate,
        }
    }
}

/// The login name of the person who started this process.
#[must_use]
pub fn user_name() -> Option<String> {
    let by_id = || Some(nix::unistd::User::from_uid(nix::unistd::getuid()).ok()??.name);
    ["SUDO_USER", "USER"].into_iter().find_map(|name| std::env::var(name).ok()).or_else(by_id)
}

/// The service's data directory, if this process is the installed program. One that runs from a build directory
/// therefore never reaches the machine's service by accident.
#[must_use]
pub fn service_data_dir() -> Option<PathBuf> {
    let is_installed = std::env::current_exe().is_ok_and(|path| path == Path::new("/usr/bin/quire"));
    let dir = PathBuf::from(SERVICE_DATA_DIR);
    (is_installed && dir.is_dir()).then_some(dir)
}

/// Always `None`, because systemd runs an ordinary process.
#[must_use]
pub fn service_manager() -> Option<&'static dyn ServiceManager> {
    None
}
