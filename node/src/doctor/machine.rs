//! Checks of the machine: file limit, UDP buffers, links, clock, Chromium, CUPS and this process's log.
//!
//! They query only the kernel and local services. One UDP socket is opened to learn its buffer size, and
//! sends nothing.

use std::fs;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::net::UnixStream;
use std::path::Path;

use nix::unistd::Uid;
use quire_coordinator::settings::Settings;
use quire_proto::id::Millis;
use socket2::SockRef;

use super::{DoctorFinding, pluralize};
use crate::device::local::LocalSources;
use crate::device::web::browser::{Browser, BrowserError};
use crate::routes;
use crate::{clock, telemetry};

/// Descriptors for RocksDB (256), unauthenticated connections (256), the console (256), members and devices.
const MIN_OPEN_FILES: u64 = 1_024;
/// What a small datagram costs in a socket's buffer, as the kernel counts it (its `truesize`).
const DATAGRAM_TRUESIZE: u64 = 2_304;
/// A busy machine was seen to leave a process waiting so long, milliseconds.
const STALL_MS: u64 = 250;
/// How long a logged error counts as a problem.
const RECENT_ERROR_MS: u64 = 3_600_000;
/// A clock before 1 January 2026 is certainly wrong.
const MIN_PLAUSIBLE_TIME: Millis = Millis(1_767_225_600_000);

/// Runs the quick checks. `rate` is the packet rate of the settings, if there are any.
pub(super) fn check(rate: Option<u32>, local: bool) -> Vec<DoctorFinding> {
    let mut found = vec![
        check_open_files(&fs::read_to_string("/proc/self/limits").unwrap_or_default()),
        check_udp_buffer(rate.unwrap_or(500)),
        check_clock(clock::now()),
        check_user(Uid::effective().is_root()),
    ];
    found.extend(check_links());
    found.extend(local.then(|| check_cups(&LocalSources::default().cups)));
    found
}

fn check_open_files(limits: &str) -> DoctorFinding {
    const CHECK: &str = "open-files";
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let soft = line.and_then(|line| line.split_whitespace().next());
    match soft {
        None => DoctorFinding::note(CHECK, "the limit is not known", ""),
        Some("unlimited") => DoctorFinding::ok(CHECK, "no limit"),
        Some(text) => match text.parse::<u64>() {
            Ok(limit) if limit < MIN_OPEN_FILES => DoctorFinding::problem(
                CHECK,
                format!("at most {limit} files and connections; {MIN_OPEN_FILES} are needed"),
                "raise it: LimitNOFILE=65536 in the unit, or `ulimit -n 65536`",
            ),
            _ => DoctorFinding::ok(CHECK, format!("at most {text} files and connections")),
        },
    }
}

/// Compares the receive buffer that a socket really gets with what the rate needs.
fn check_udp_buffer(rate: u32) -> DoctorFinding {
    let wanted = crate::snmp::SnmpOptions::default().receive_buffer;
    let given = UdpSocket::bind("127.0.0.1:0").and_then(|socket| {
        let socket = SockRef::from(&socket);
        // The kernel gives what it may.
        let _ = socket.set_recv_buffer_size(wanted);
        socket.recv_buffer_size()
    });
    match given {
        Ok(given) => evaluate_udp_buffer(rate, given as u64, wanted as u64),
        Err(error) => DoctorFinding::problem(
            "udp-buffer",
            format!("no UDP socket: {error}"),
            "look at the limits of this process",
        ),
    }
}

/// `given` as the kernel counts it: twice what was asked for.
fn evaluate_udp_buffer(rate: u32, given: u64, wanted: u64) -> DoctorFinding {
    const CHECK: &str = "udp-buffer";
    let needed = match rate {
        0 => 2 * wanted,
        rate => u64::from(rate) * STALL_MS / 1_000 * DATAGRAM_TRUESIZE,
    };
    let needed = needed.min(2 * wanted);
    let kilo = |bytes: u64| bytes >> 10;
    if given < needed {
        let what = format!("sockets get {} KiB; discovery.rate needs {} KiB", kilo(given), kilo(needed));
        let fix = format!(
            "`sysctl -w net.core.rmem_max={wanted}` and the same in /etc/sysctl.d, then restart the node; or a lower rate"
        );
        return DoctorFinding::problem(CHECK, what, fix);
    }
    DoctorFinding::ok(CHECK, format!("{} KiB, and the rate needs {} KiB", kilo(given), kilo(needed)))
}

fn check_clock(now: Millis) -> DoctorFinding {
    const CHECK: &str = "clock";
    if now < MIN_PLAUSIBLE_TIME {
        return DoctorFinding::problem(
            CHECK,
            format!("it is {} on this machine", now.rfc3339()),
            "set the clock, and let NTP keep it (systemd-timesyncd, chrony)",
        );
    }
    DoctorFinding::ok(CHECK, now.rfc3339())
}

fn check_user(root: bool) -> DoctorFinding {
    const CHECK: &str = "user";
    if root {
        return DoctorFinding::note(
            CHECK,
            "runs as root, and needs no privilege",
            "give it a user of its own (deploy/quire.service does)",
        );
    }
    DoctorFinding::ok(CHECK, "not root")
}

fn check_links() -> Vec<DoctorFinding> {
    const CHECK: &str = "links";
    if routes::links().is_empty() {
        let what = "the kernel does not tell this process its links";
        return vec![DoctorFinding::problem(
            CHECK,
            what,
            "allow netlink: AF_NETLINK in RestrictAddressFamilies of the unit",
        )];
    }
    let own = routes::own_view();
    let listed = |items: &mut dyn Iterator<Item = String>| items.take(8).collect::<Vec<_>>().join(", ");
    let attached = listed(&mut own.attached.iter().map(ToString::to_string));
    if attached.is_empty() {
        let fix = "nothing, where segments are reached otherwise; else look at the machine's network";
        return vec![DoctorFinding::note(CHECK, "no link that could hold a printer is up", fix)];
    }
    let gateways = own.routes.iter().filter(|(to, _)| to.prefix_len() == 0);
    let gateways = listed(&mut gateways.map(|(_, next)| next.to_string()));
    let way = match gateways.as_str() {
        "" => DoctorFinding::note(
            "routes",
            "no default route",
            "nothing, where all segments have routes of their own",
        ),
        gateways => {
            let routes = pluralize(own.routes.len() as u64, "route", "routes");
            DoctorFinding::ok("routes", format!("{routes}, default by {gateways}"))
        }
    };
    vec![DoctorFinding::ok(CHECK, attached), way]
}

/// Checks only that CUPS accepts a connection. Sends no request.
fn check_cups(socket: &Path) -> DoctorFinding {
    const CHECK: &str = "cups";
    match UnixStream::connect(socket) {
        Ok(_) => DoctorFinding::ok(CHECK, format!("{} answers", socket.display())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => DoctorFinding::ok(
            CHECK,
            "none on this machine: printers on its own cables are known by their ids alone",
        ),
        Err(error) => DoctorFinding::problem(
            CHECK,
            format!("{}: {error}", socket.display()),
            "let the node's user reach CUPS, or set [discovery] local = false",
        ),
    }
}

/// Whether pages that need JavaScript can be shown here.
pub(super) async fn check_chromium(browser: &Browser, settings: Option<&Settings>) -> Vec<DoctorFinding> {
    if settings.is_some_and(|settings| !settings.http.chromium) {
        return vec![DoctorFinding::ok("chromium", "switched off ([http] chromium = false)")];
    }
    let started = browser.probe().await;
    let kernel = |file: &str| fs::read_to_string(file).map(|text| text.trim().to_owned()).unwrap_or_default();
    vec![evaluate_chromium(started, &kernel)]
}

fn evaluate_chromium(
    started: Result<String, BrowserError>,
    kernel: &dyn Fn(&str) -> String,
) -> DoctorFinding {
    const CHECK: &str = "chromium";
    let why = match started {
        Ok(version) => return DoctorFinding::ok(CHECK, format!("{version} starts in its sandbox")),
        Err(BrowserError::Missing) => {
            let fix = "`apt install chromium util-linux`, where profiles want pages that need JavaScript";
            return DoctorFinding::note(CHECK, "Chromium or setpriv is not installed", fix);
        }
        Err(why) => why,
    };
    let seccomp =
        kernel("/proc/self/status").lines().any(|line| line.split_whitespace().eq(["Seccomp:", "2"]));
    let fix = match () {
        () if kernel("/proc/sys/kernel/unprivileged_userns_clone") == "0" => {
            "`sysctl -w kernel.unprivileged_userns_clone=1`: its sandbox needs user namespaces"
        }
        () if kernel("/proc/sys/kernel/apparmor_restrict_unprivileged_userns") == "1" => {
            "give Chromium an AppArmor profile with `userns`: its sandbox needs user namespaces"
        }
        () if seccomp => {
            "its sandbox needs user namespaces: RestrictNamespaces=no in an override of the unit (`systemctl edit quire`)"
        }
        () => "see that Chromium starts on this machine, or set [http] chromium = false",
    };
    DoctorFinding::problem(CHECK, why.to_string(), fix)
}

/// Reports whether other machines can reach the console.
pub(super) fn check_console(address: SocketAddr) -> Vec<DoctorFinding> {
    const CHECK: &str = "console";
    if address.ip().is_loopback() {
        return vec![DoctorFinding::ok(CHECK, format!("{address}: this machine alone"))];
    }
    let what = format!("{address} is reached from elsewhere, by token, over plain HTTP");
    vec![DoctorFinding::note(CHECK, what, "put a proxy with TLS in front, or --console 127.0.0.1:7480")]
}

/// Checks for ERROR lines, which need an operator's attention.
pub(super) fn check_log() -> Vec<DoctorFinding> {
    vec![evaluate_log(telemetry::errors(), clock::now())]
}

/// A log line begins with its time. An old error is only a note: if its cause persists, other checks find it.
fn evaluate_log((count, last): (u64, Option<String>), now: Millis) -> DoctorFinding {
    const CHECK: &str = "log";
    if count == 0 {
        return DoctorFinding::ok(CHECK, "no error since the start");
    }
    let errors = pluralize(count, "error", "errors");
    let last = last.unwrap_or_default();
    let at = last.split_whitespace().next().and_then(|at| at.parse::<Millis>().ok());
    let what = format!("{errors} since the start, the last: {last}");
    if at.is_some_and(|at| at.has_lasted(RECENT_ERROR_MS, now)) {
        return DoctorFinding::note(CHECK, what, "nothing, if it is over: the last hour had none");
    }
    DoctorFinding::problem(CHECK, what, "read the node's log (`journalctl -u quire`)")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::FindingState;

    #[test]
    fn too_few_files_are_a_problem() {
        let limits = |soft: &str| {
            format!("Limit  Soft Hard Units\nMax open files            {soft}    524288   files\n")
        };
        let state = |soft: &str| check_open_files(&limits(soft)).state;
        assert_eq!(state("256"), FindingState::Problem);
        assert_eq!((state("1024"), state("unlimited")), (FindingState::Ok, FindingState::Ok));
        assert_eq!(check_open_files("").state, FindingState::Note);
    }

    #[test]
    fn the_rate_says_what_a_socket_needs() {
        // Debian's net.core.rmem_max, doubled as the kernel does.
        let (debian, wanted) = (2 * 212_992, 8 << 20);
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
    fn a_browser_that_does_not_start_gets_the_fix_that_this_machine_needs() {
        let broken = || Err(BrowserError::Broken("No usable sandbox!".to_owned()));
        let fix = |file: &str, text: &str| {
            let kernel = |asked: &str| if asked == file { text.to_owned() } else { String::new() };
            evaluate_chromium(broken(), &kernel).fix
        };
        assert!(fix("/proc/sys/kernel/unprivileged_userns_clone", "0").contains("sysctl"));
        assert!(fix("/proc/sys/kernel/apparmor_restrict_unprivileged_userns", "1").contains("AppArmor"));
        assert!(fix("/proc/self/status", "Name:\tquire\nSeccomp:\t2\n").contains("RestrictNamespaces=no"));
        assert!(fix("", "").contains("chromium = false"));
        let none = |_: &str| String::new();
        assert_eq!(evaluate_chromium(Err(BrowserError::Missing), &none).state, FindingState::Note);
        assert_eq!(evaluate_chromium(Ok("Chromium/140".to_owned()), &none).state, FindingState::Ok);
    }

    #[test]
    fn an_error_asks_for_a_human_for_an_hour() {
        let at = |now: &str| {
            let last = "2026-12-22T10:00:00.123456Z ERROR quire_node: 20 MB are left".to_owned();
            evaluate_log((1, Some(last)), now.parse().unwrap())
        };
        assert_eq!(at("2026-12-22T10:59:00Z").state, FindingState::Problem);
        let old = at("2026-12-22T11:01:00Z");
        assert!(old.state == FindingState::Note && old.what.contains("20 MB are left"), "{old:?}");
        assert_eq!(evaluate_log((0, None), Millis(0)).state, FindingState::Ok);
        assert_eq!(evaluate_log((2, None), Millis(0)).state, FindingState::Problem, "who knows when");
    }

    #[test]
    fn clocks_links_and_services_are_looked_at() {
        assert_eq!(check_clock(Millis(0)).state, FindingState::Problem);
        assert_eq!(check_clock(clock::now()).state, FindingState::Ok);
        assert!(!check_links().is_empty());
        assert_eq!(check_cups(Path::new("/nonexistent/cups.sock")).state, FindingState::Ok);
        let dir = tempfile::TempDir::new().unwrap();
        let socket = dir.path().join("cups.sock");
        drop(std::os::unix::net::UnixListener::bind(&socket).unwrap());
        assert_eq!(check_cups(&socket).state, FindingState::Problem, "nobody listens");
        assert_eq!(check_console(SocketAddr::from(([127, 0, 0, 1], 1)))[0].state, FindingState::Ok);
        assert_eq!(check_console(SocketAddr::from(([0, 0, 0, 0], 1)))[0].state, FindingState::Note);
    }
}
