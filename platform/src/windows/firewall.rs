//! The node's inbound rules in Windows Firewall, set with netsh. Each admits traffic to this program only.

use std::io;
use std::os::windows::process::CommandExt as _;
use std::process::Command;

use windows_sys::Win32::System::Threading::CREATE_NO_WINDOW;
use windows_sys::Win32::UI::Shell::FOLDERID_System;

use super::ffi;
use crate::ServicePorts;

const CLUSTER_RULE: &str = "Quire node";
/// By default, the firewall admits a UDP response only from the address that was queried, but a printer may answer
/// from another.
const SNMP_RULE: &str = "Quire SNMP responses";
const CONSOLE_RULE: &str = "Quire console";
/// Traps, WS-Discovery and mDNS. The service may not change rules, but it opens these ports only while their sources are on.
const HINTS_RULE: &str = "Quire hints";

/// Adds or updates the rules, and returns a message for each one that failed.
pub(super) fn set_rules(ports: ServicePorts) -> Vec<String> {
    let tcp = |port| format!("protocol=TCP localport={port}");
    let mut rules = vec![
        (CLUSTER_RULE, tcp(ports.cluster)),
        (SNMP_RULE, "protocol=UDP remoteport=161".to_owned()),
        (HINTS_RULE, "protocol=UDP localport=162,3702,5353".to_owned()),
    ];
    match ports.console {
        Some(port) => rules.push((CONSOLE_RULE, tcp(port))),
        None => delete_rule(CONSOLE_RULE),
    }

    let mut failures = Vec::new();
    for (name, traffic) in rules {
        if let Err(error) = set_rule(name, &traffic) {
            failures.push(format!(
                "The firewall rule \"{name}\" was not added ({error}). Allow inbound {traffic} for quire.exe."
            ));
        }
    }
    failures
}

pub(super) fn delete_rules() {
    [CLUSTER_RULE, SNMP_RULE, CONSOLE_RULE, HINTS_RULE].into_iter().for_each(delete_rule);
}

/// An existing rule keeps the addresses and profiles to which an administrator has limited it.
fn set_rule(name: &str, traffic: &str) -> io::Result<()> {
    let options = format!("{traffic} program=\"{}\"", std::env::current_exe()?.display());
    netsh("set", name, &format!("new {options}"))
        .or_else(|_| netsh("add", name, &format!("dir=in action=allow {options}")))
}

fn delete_rule(name: &str) {
    // netsh also fails when there is no such rule.
    drop(netsh("delete", name, ""));
}

fn netsh(verb: &str, name: &str, options: &str) -> io::Result<()> {
    let output = Command::new(ffi::known_folder(&FOLDERID_System)?.join("netsh.exe"))
        .raw_arg(format!("advfirewall firewall {verb} rule name=\"{name}\" {options}"))
        .creation_flags(CREATE_NO_WINDOW)
        .output()?;

    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stdout).trim().to_owned())),
    }
}
