//! Facts about the machine.

use windows_sys::Wdk::System::SystemServices::RtlGetVersion;
use windows_sys::Win32::System::SystemInformation::{GlobalMemoryStatusEx, MEMORYSTATUSEX, OSVERSIONINFOW};
use windows_sys::Win32::System::Threading::{GetCurrentProcess, GetProcessHandleCount};

use super::ffi::{self, size_u32};
use crate::{SpoolerQueue, SystemInfo};

const FIRST_BUILD_OF_WINDOWS_11: u32 = 22_000;

/// Describes the machine and this process.
#[must_use]
pub fn describe() -> SystemInfo {
    let mut version =
        OSVERSIONINFOW { dwOSVersionInfoSize: size_u32::<OSVERSIONINFOW>(), ..Default::default() };
    let mut memory = MEMORYSTATUSEX { dwLength: size_u32::<MEMORYSTATUSEX>(), ..Default::default() };
    let mut handles = 0;

    // SAFETY: each call fills a value of the size that it is given, or fails and leaves it unchanged.
    let process = unsafe {
        RtlGetVersion(&raw mut version);
        GlobalMemoryStatusEx(&raw mut memory);
        GetProcessHandleCount(GetCurrentProcess(), &raw mut handles);
        ffi::process_memory(GetCurrentProcess())
    };

    let kilobytes = |bytes: u64| format!("{} kB", bytes >> 10);
    SystemInfo {
        kernel: format!("{}.{}.{}", version.dwMajorVersion, version.dwMinorVersion, version.dwBuildNumber),
        system: system_name(version.dwBuildNumber),
        memory: kilobytes(memory.ullTotalPhys),
        memory_available: kilobytes(memory.ullAvailPhys),
        process_memory: process.map(|counters| kilobytes(counters.WorkingSetSize as u64)).unwrap_or_default(),
        files: handles as usize,
        ..SystemInfo::default()
    }
}

fn system_name(build: u32) -> String {
    let name = ffi::registry_text(r"SOFTWARE\Microsoft\Windows NT\CurrentVersion", "ProductName")
        .unwrap_or_default();
    // Windows 11 keeps the name of Windows 10 in the registry.
    if build >= FIRST_BUILD_OF_WINDOWS_11 { name.replace("Windows 10", "Windows 11") } else { name }
}

/// The spooler's queues whose printers are attached to this machine and online; empty if the spooler is not running.
pub async fn spooler_queues() -> Option<Vec<SpoolerQueue>> {
    let listed = tokio::task::spawn_blocking(super::spooler::attached_queues).await;
    Some(listed.ok().and_then(Result::ok).unwrap_or_default())
}
