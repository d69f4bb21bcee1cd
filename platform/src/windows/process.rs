//! This process: its heap, its signals, and the user who runs it.

use std::io;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use tokio::signal::windows::{CtrlBreak, CtrlC, CtrlClose, ctrl_break, ctrl_c, ctrl_close};
use tokio::sync::watch;
use windows_sys::Win32::Media::timeBeginPeriod;
use windows_sys::Win32::System::Threading::{
    GetCurrentProcess, PROCESS_POWER_THROTTLING_CURRENT_VERSION,
    PROCESS_POWER_THROTTLING_IGNORE_TIMER_RESOLUTION, PROCESS_POWER_THROTTLING_STATE, ProcessPowerThrottling,
    SetProcessInformation,
};

use super::ffi::size_u32;
use super::service::WindowsService;
use crate::{ServiceManager, StopSignal};

/// The node's allocator.
pub use std::alloc::System as Heap;

/// Whether the service manager has asked this process to stop.
pub(super) static SERVICE_STOP: LazyLock<watch::Sender<bool>> = LazyLock::new(watch::Sender::default);

/// The longest time by which a timer of an idle machine is late. Windows may ignore [`use_fine_timers`].
pub const TIMER_TICK: Duration = Duration::from_micros(15_625);

/// Asks for timers that are accurate to a millisecond, so that packets leave evenly.
pub fn use_fine_timers() {
    // Windows 11 otherwise ignores the request of a process without a visible window. Older systems refuse this call.
    let never_ignore = PROCESS_POWER_THROTTLING_STATE {
        Version: PROCESS_POWER_THROTTLING_CURRENT_VERSION,
        ControlMask: PROCESS_POWER_THROTTLING_IGNORE_TIMER_RESOLUTION,
        StateMask: 0,
    };

    // SAFETY: the size passed is that of the structure. Both effects end with the process.
    unsafe {
        SetProcessInformation(
            GetCurrentProcess(),
            ProcessPowerThrottling,
            (&raw const never_ignore).cast(),
            size_u32::<PROCESS_POWER_THROTTLING_STATE>(),
        );
        timeBeginPeriod(1);
    }
}

/// Receives Ctrl-C, Ctrl-Break, the closing of the terminal, and the service manager's request to stop.
pub struct StopSignals {
    interrupt: CtrlC,
    stop: CtrlBreak,
    close: CtrlClose,
    service: watch::Receiver<bool>,
}

impl StopSignals {
    pub fn listen() -> io::Result<StopSignals> {
        let service = SERVICE_STOP.subscribe();
        Ok(StopSignals { interrupt: ctrl_c()?, stop: ctrl_break()?, close: ctrl_close()?, service })
    }

    pub async fn recv(&mut self) -> StopSignal {
        tokio::select! {
            _ = self.interrupt.recv() => StopSignal::Interrupt,
            _ = self.stop.recv() => StopSignal::Terminate,
            _ = self.close.recv() => StopSignal::Terminate,
            _ = self.service.wait_for(|stop| *stop) => StopSignal::Terminate,
        }
    }
}

/// The login name of the person who started this process.
#[must_use]
pub fn user_name() -> Option<String> {
    std::env::var("USERNAME").ok()
}

/// The service's data directory, if this process is the installed program. One that runs from a build directory
/// therefore never reaches the machine's service by accident.
#[must_use]
pub fn service_data_dir() -> Option<PathBuf> {
    if !WindowsService::is_this_program() {
        return None;
    }

    WindowsService.paths().ok().map(|paths| paths.data)
}

/// The service control manager.
#[must_use]
pub fn service_manager() -> Option<&'static dyn ServiceManager> {
    Some(&WindowsService)
}
