//! Probes for what a test may do on this machine.
//!
//! An installed program or user id 0 proves little: root in a container cannot create namespaces, and Chromium has no
//! sandbox there. Each probe therefore tries the thing itself, and skips the running test if that fails.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use crate::{Need, skip};

const CHROMIUM_PATHS: [&str; 4] = [
    "/usr/lib/chromium/chromium",
    "/usr/lib64/chromium-browser/chromium-browser",
    "/usr/bin/chromium",
    "/usr/bin/google-chrome-stable",
];

/// Shows an empty page in the Chromium `$1`, which has no network.
const SHOW_EMPTY_PAGE: &str = r#"home=$(mktemp -d) && trap 'rm -rf "$home"' EXIT &&
    HOME=$home TMPDIR=$home timeout 120 "$1" --headless --disable-gpu --disable-dev-shm-usage --disable-breakpad \
        --proxy-server=http://127.0.0.1:9 --host-resolver-rules='MAP * ~NOTFOUND' --user-data-dir="$home/data" \
        --dump-dom about:blank"#;

/// Whether a command succeeds. If not, skips the test with the command's error.
pub fn can_run(need: Need, line: &[&str]) -> bool {
    let Err(error) = try_command(line) else { return true };

    skip(need, &format!("`{}` fails: {}", line.join(" "), error.trim()));
    false
}

/// Whether Chromium starts in its sandbox, as a node needs it. If not, skips the test.
///
/// The probe shares no code with the node, so a fault in how the node starts Chromium still fails the test.
pub fn has_sandboxed_chromium() -> bool {
    static SANDBOX_ERROR: OnceLock<Option<String>> = OnceLock::new();

    let Some(chromium) = CHROMIUM_PATHS.into_iter().find(|path| Path::new(path).is_file()) else {
        skip(Need::Tool, "Chromium is not installed");
        return false;
    };
    if !can_run(Need::Tool, &["setpriv", "--version"]) {
        return false;
    }

    let Some(error) = SANDBOX_ERROR.get_or_init(|| sandbox_error(chromium)) else { return true };
    skip(Need::Sandbox, &format!("Chromium has no usable sandbox: {error:.100}"));
    false
}

/// What Chromium says about its sandbox, if it does not start. Any other failure is left for the test to report.
fn sandbox_error(chromium: &str) -> Option<String> {
    let mut line = vec!["setpriv"];
    // Chromium refuses to run as root.
    if std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0) {
        line.extend(["--reuid=65534", "--regid=65534", "--clear-groups"]);
    }
    line.extend(["env", "-i", "PATH=/usr/bin:/bin", "sh", "-c", SHOW_EMPTY_PAGE, "sh", chromium]);

    let log = try_command(&line).err()?;
    let messages = log.lines().map(|line| line.split_once("] ").map_or(line, |(_, message)| message));
    let mut causes = messages.filter(|message| message.contains("sandbox") || message.contains("namespace"));
    causes.next().map(str::to_owned)
}

/// Runs a command. The error is what it wrote to its standard error.
fn try_command(line: &[&str]) -> Result<(), String> {
    let mut command = Command::new(line[0]);
    command.args(&line[1..]).current_dir("/").stdin(Stdio::null());

    let output = command.output().map_err(|error| error.to_string())?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}
