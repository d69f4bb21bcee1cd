//! The parts of messages that name this system's commands and files.

/// Starts the service.
pub const START_SERVICE: &str = "`systemctl start quire`";
/// Shows the service's log.
pub const READ_LOG: &str = "`journalctl -u quire`";
/// Shows which program has a port.
pub const LIST_PORTS: &str = "`ss -ltnp`";
/// Shows the route to an address.
pub const SHOW_ROUTE: &str = "`ip route get ADDRESS`";
/// Keeps the clock right.
pub const TIME_SERVICE: &str = "systemd-timesyncd, chrony";
/// Where the name servers are configured.
pub const NAME_SERVERS: &str = "/etc/resolv.conf";
/// Follows "run this".
pub const AS_ADMINISTRATOR: &str = "with sudo";
/// Follows "run this", if the node's own user is enough.
pub const AS_NODE_USER: &str = "as the node's user";
/// The fix if the doctor may not read the data directory.
pub const DENIED_FIX: &str = "run this as the user that the node runs as, or as root";
/// Precedes a command that needs an administrator.
pub const SUDO: &str = "sudo ";
/// Prints the service's set-up link.
pub const SHOW_SETUP_LINK: &str = "sudo cat /var/lib/quire/setup-link";
/// The service's data directory.
pub const SERVICE_DATA_DIR: &str = "/var/lib/quire";
/// The error for a page that needs a browser, if none is installed.
pub const NO_BROWSER: &str = "Chromium is not installed on this node (Debian: apt install chromium; Ubuntu: Google Chrome, since a snap \
     cannot be used), or setpriv is not";
/// The fix if the node cannot list its links.
pub const ALLOW_LISTING_LINKS: &str =
    "allow netlink: AF_NETLINK in RestrictAddressFamilies of the systemd unit";
/// How to allow ping without privileges.
pub const ALLOW_PING: &str =
    "`sysctl -w net.ipv4.ping_group_range=\"0 2147483647\"`, and the same in /etc/sysctl.d";

/// How to allow socket buffers of `bytes`.
#[must_use]
pub fn raise_socket_buffers(bytes: u64) -> String {
    format!(
        "`sysctl -w net.core.rmem_max={bytes}` and the same in /etc/sysctl.d, then restart the node; or \
         lower discovery.rate"
    )
}
