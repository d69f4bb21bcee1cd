//! The parts of messages that name this system's commands and files. The shell is PowerShell.

/// Starts the service.
pub const START_SERVICE: &str = "`sc.exe start Quire`";
/// Shows the service's log.
pub const READ_LOG: &str = r"in $env:ProgramData\Quire\logs";
/// Shows which program has a port.
pub const LIST_PORTS: &str = "`netstat -abno -p TCP`";
/// Shows the route to an address.
pub const SHOW_ROUTE: &str = "`route print`";
/// Keeps the clock right.
pub const TIME_SERVICE: &str = "the Windows Time service, `w32tm /resync`";
/// Where the name servers are configured.
pub const NAME_SERVERS: &str = "`ipconfig /all`";
/// Follows "run this".
pub const AS_ADMINISTRATOR: &str = "in a PowerShell that was started with \"Run as administrator\"";
/// Follows "run this", if the node's own user is enough.
pub const AS_NODE_USER: &str = AS_ADMINISTRATOR;
/// The fix if the doctor may not read the data directory.
pub const DENIED_FIX: &str = "run this in a PowerShell that was started with \"Run as administrator\"";
/// Precedes a command that needs an administrator.
pub const SUDO: &str = "";
/// Prints the service's set-up link.
pub const SHOW_SETUP_LINK: &str = "quire login-link";
/// The service's data directory.
pub const SERVICE_DATA_DIR: &str = r"$env:ProgramData\Quire\data";
/// The error for a page that needs a browser, if none is available.
pub const NO_BROWSER: &str = "neither Edge nor Chrome is installed, or this process runs as an administrator and so starts no \
     browser";
/// The fix if the node cannot list its links.
pub const ALLOW_LISTING_LINKS: &str = "start the Network Store Interface service: `sc.exe start nsi`";
/// The fix if this process cannot ping.
pub const ALLOW_PING: &str = "let the security software on this machine allow ICMP for quire.exe";

/// How to allow socket buffers of `bytes`.
#[must_use]
pub fn raise_socket_buffers(_bytes: u64) -> String {
    "lower discovery.rate".to_owned()
}
