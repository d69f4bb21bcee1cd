//! Checks of the machine: file limit, UDP buffers, links, clock, browser, print system and this process's log.
//!
//! They query only the kernel and local services. One UDP socket is opened to learn its buffer size, and
//! sends nothing.

use std::net::{SocketAddr, UdpSocket};

use quire_cluster::{clock, recent_log};
use quire_coordinator::settings::Settings;
use quire_device::local::LocalSources;
use quire_device::web::browser::{Browser, BrowserError};
use quire_platform::{advice, checks, udp};
use quire_proto::id::Millis;
use quire_proto::message::{self, SiteMessage};
use socket2::SockRef;

use super::{DoctorFinding, pluralize};
use crate::routes;

/// Descriptors for RocksDB (256), unauthenticated connections (256), the console (256), members and devices.
const MIN_OPEN_FILES: u64 = 1_024;
/// What a small datagram costs in a socket's buffer, as the kernel counts it (its `truesize`).
const DATAGRAM_TRUESIZE: u64 = 2_304;
/// The longest time for which a busy machine was seen not to schedule a process.
const STALL_MS: u64 = 250;
/// How long a logged error counts as a problem.
const RECENT_ERROR_MS: u64 = 3_600_000;
/// A clock before 1 January 2026 is certainly wrong.
const MIN_PLAUSIBLE_TIME: Millis = Millis(1_767_225_600_000);

/// Runs the quick checks. `rate` is the packet rate of the settings, if there are any.
pub(super) fn check(rate: Option<u32>, local: bool) -> Vec<DoctorFinding> {
    let mut found = vec![
        DoctorFinding::from_diagnosis(
            "open-files",
            checks::open_files(MIN_OPEN_FILES),
            message::open_files_low,
        ),
        check_udp_buffer(rate.unwrap_or(500)),
        check_clock(clock::now()),
        DoctorFinding::from_diagnosis("user", checks::user(), message::privileged_user),
    ];
    found.extend(check_links());

    if local {
        let unavailable: fn(String) -> SiteMessage = match checks::PRINT_SYSTEM {
            "cups" => message::cups_unavailable,
            _ => message::spooler_unavailable,
        };
        let diagnosis = checks::print_system(&LocalSources::default().cups);
        found.push(DoctorFinding::from_diagnosis(checks::PRINT_SYSTEM, diagnosis, unavailable));
    }
    found
}

/// Compares the receive buffer that a socket really gets with what the rate needs.
fn check_udp_buffer(rate: u32) -> DoctorFinding {
    let wanted = quire_snmp::SnmpOptions::default().receive_buffer;
    let granted = UdpSocket::bind("127.0.0.1:0")
        .and_then(|socket| udp::granted_receive_buffer(&SockRef::from(&socket), wanted));
    match granted {
        Ok(granted) => evaluate_udp_buffer(rate, granted as u64, wanted as u64),
        Err(error) => DoctorFinding::problem(
            "udp-buffer",
            message::no_udp_socket(error),
            "check the resource limits of this process",
        ),
    }
}

/// `granted` is the size as the kernel counts it, which is twice the requested size.
fn evaluate_udp_buffer(rate: u32, granted: u64, wanted: u64) -> DoctorFinding {
    const CHECK: &str = "udp-buffer";
    let needed = match rate {
        0 => 2 * wanted,
        rate => u64::from(rate) * STALL_MS / 1_000 * DATAGRAM_TRUESIZE,
    };
    let needed = needed.min(2 * wanted);

    let kib = |bytes: u64| bytes >> 10;
    if granted < needed {
        let what = message::udp_buffer_small(kib(granted), kib(needed));
        return DoctorFinding::problem(CHECK, what, advice::raise_socket_buffers(wanted));
    }
    DoctorFinding::ok(CHECK, format!("{} KiB, and the rate needs {} KiB", kib(granted), kib(needed)))
}

fn check_clock(now: Millis) -> DoctorFinding {
    const CHECK: &str = "clock";
    if now < MIN_PLAUSIBLE_TIME {
        return DoctorFinding::problem(
            CHECK,
            message::clock_wrong(now.rfc3339()),
            format!("set the clock, and synchronise it by NTP ({})", advice::TIME_SERVICE),
        );
    }
    DoctorFinding::ok(CHECK, now.rfc3339())
}

fn check_links() -> Vec<DoctorFinding> {
    const CHECK: &str = "links";
    if routes::links().is_empty() {
        let what = message::links_unknown();
        return vec![DoctorFinding::problem(CHECK, what, advice::ALLOW_LISTING_LINKS)];
    }

    let own = routes::own_view();
    let listed = |items: &mut dyn Iterator<Item = String>| items.take(8).collect::<Vec<_>>().join(", ");
    let attached = listed(&mut own.attached.iter().map(ToString::to_string));
    if attached.is_empty() {
        let fix = "nothing, if the printers are reached through routes; otherwise check this machine's network interfaces";
        return vec![DoctorFinding::note(CHECK, message::no_local_network(), fix)];
    }

    let gateways = own.routes.iter().filter(|(to, _)| to.prefix_len() == 0);
    let gateways = listed(&mut gateways.map(|(_, next)| next.to_string()));
    let default_route = match gateways.as_str() {
        "" => DoctorFinding::note(
            "routes",
            message::no_default_route(),
            "nothing, if every network has its own route",
        ),
        gateways => {
            let routes = pluralize(own.routes.len() as u64, "route", "routes");
            DoctorFinding::ok("routes", format!("{routes}, default by {gateways}"))
        }
    };
    vec![DoctorFinding::ok(CHECK, attached), default_route]
}

/// Checks that pages that need JavaScript can be rendered here.
pub(super) async fn check_chromium(browser: &Browser, settings: Option<&Settings>) -> Vec<DoctorFinding> {
    if settings.is_some_and(|settings| !settings.http.chromium) {
        return vec![DoctorFinding::ok("chromium", "switched off ([http] chromium = false)")];
    }
    vec![evaluate_chromium(browser.probe().await)]
}

fn evaluate_chromium(started: Result<String, BrowserError>) -> DoctorFinding {
    const CHECK: &str = "chromium";
    match started {
        Ok(version) => DoctorFinding::ok(CHECK, format!("{version} starts in its sandbox")),
        Err(BrowserError::Missing) => {
            DoctorFinding::from_diagnosis(CHECK, checks::missing_browser(), SiteMessage::from)
        }
        Err(why) => DoctorFinding::problem(CHECK, why.to_string(), checks::browser_fix()),
    }
}

/// Reports whether other machines can reach the console.
pub(super) fn check_console(address: SocketAddr) -> Vec<DoctorFinding> {
    const CHECK: &str = "console";
    if address.ip().is_loopback() {
        return vec![DoctorFinding::ok(CHECK, format!("{address}: this machine alone"))];
    }
    let what = message::console_unencrypted(address);
    vec![DoctorFinding::note(CHECK, what, "put a proxy with TLS in front, or --console 127.0.0.1:7480")]
}

/// Checks for ERROR lines, which need an operator's attention.
pub(super) fn check_log() -> Vec<DoctorFinding> {
    let (count, last) = recent_log::errors();
    vec![evaluate_log(count, last, clock::now())]
}

/// A log line begins with its time. An old error is only a note: if its cause persists, other checks find it.
fn evaluate_log(count: u64, last: Option<String>, now: Millis) -> DoctorFinding {
    const CHECK: &str = "log";
    if count == 0 {
        return DoctorFinding::ok(CHECK, "no error since the start");
    }

    let errors = pluralize(count, "error", "errors");
    let last = last.unwrap_or_default();
    let at = last.split_whitespace().next().and_then(|at| at.parse::<Millis>().ok());
    let what = message::errors_logged(errors, last);

    if at.is_some_and(|at| at.has_lasted(RECENT_ERROR_MS, now)) {
        return DoctorFinding::note(CHECK, what, "nothing: the last hour had no error");
    }
    DoctorFinding::problem(CHECK, what, format!("read the node's log ({})", advice::READ_LOG))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::FindingState;

    #[test]
    fn doctor_reports_a_udp_buffer_too_small_for_the_packet_rate_as_a_problem() {
        // Debian's net.core.rmem_max, doubled as the kernel does.
        let debian = 2 * 212_992;
        let wanted = 8 << 20;

        assert_eq!(evaluate_udp_buffer(500, debian, wanted).state, FindingState::Ok);
        let fast = evaluate_udp_buffer(5_000, debian, wanted);
        assert!(
            fast.state == FindingState::Problem && fast.fix.contains("net.core.rmem_max=8388608"),
            "{fast:?}"
        );
        assert_eq!(evaluate_udp_buffer(0, debian, wanted).state, FindingState::Problem);
        assert_eq!(evaluate_udp_buffer(0, 2 * wanted, wanted).state, FindingState::Ok);
        assert_eq!(evaluate_udp_buffer(u32::MAX, 2 * wanted, wanted).state, FindingState::Ok);
    }

    #[test]
    fn doctor_reports_a_broken_browser_as_a_problem_and_a_missing_one_as_a_note() {
        let broken = BrowserError::Broken("No usable sandbox!".to_owned());
        assert_eq!(evaluate_chromium(Err(broken)).state, FindingState::Problem);
        assert_eq!(evaluate_chromium(Err(BrowserError::Missing)).state, FindingState::Note);
        assert_eq!(evaluate_chromium(Ok("Chromium/140".to_owned())).state, FindingState::Ok);
    }

    #[test]
    fn doctor_reports_a_logged_error_as_a_problem_for_an_hour_and_then_as_a_note() {
        let at = |now: &str| {
            let last = "2026-12-22T10:00:00.123456Z ERROR quire_node: 20 MB are left".to_owned();
            evaluate_log(1, Some(last), now.parse().unwrap())
        };

        assert_eq!(at("2026-12-22T10:59:00Z").state, FindingState::Problem);
        let old = at("2026-12-22T11:01:00Z");
        assert!(old.state == FindingState::Note && old.what.contains("20 MB are left"), "{old:?}");

        assert_eq!(evaluate_log(0, None, Millis(0)).state, FindingState::Ok);
        assert_eq!(evaluate_log(2, None, Millis(0)).state, FindingState::Problem, "the time is unknown");
    }

    #[test]
    fn doctor_flags_a_clock_at_1970_and_a_console_listening_on_all_addresses() {
        assert_eq!(check_clock(Millis(0)).state, FindingState::Problem);
        assert_eq!(check_clock(clock::now()).state, FindingState::Ok);
        assert!(!check_links().is_empty());
        assert_eq!(check_console(SocketAddr::from(([127, 0, 0, 1], 1)))[0].state, FindingState::Ok);
        assert_eq!(check_console(SocketAddr::from(([0, 0, 0, 0], 1)))[0].state, FindingState::Note);
    }
}
