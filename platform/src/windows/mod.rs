//! The platform layer for Windows.

mod access;
mod desktop;
mod ffi;
mod firewall;
mod scm;
mod service;
mod spooler;
mod usb_ports;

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
