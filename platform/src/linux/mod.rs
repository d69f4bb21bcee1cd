//! The platform layer for Linux.

mod neighbours;

pub mod advice;
pub mod browser;
pub mod checks;
pub mod files;
pub mod ipc;
pub mod owner;
pub mod ping;
pub mod process;
pub mod routes;
pub mod system;
pub mod tcp;
pub mod traceroute;
pub mod udp;
pub mod update;
pub mod usb;

/// Rhai calls `hypot`, whose default version needs glibc 2.35. RHEL 9 has the same function as `hypotf64`.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "it replaces a function of the C library by another with the same signature")]
#[unsafe(no_mangle)]
extern "C" fn hypot(x: f64, y: f64) -> f64 {
    unsafe extern "C" {
        safe fn hypotf64(x: f64, y: f64) -> f64;
    }
    hypotf64(x, y)
}
