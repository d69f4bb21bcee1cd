//! Test of USB printers on a real kernel. `tests/usb/` has the guest, the emulated printers and the scenarios.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use quire_test_support::{Need, can_run};
use quire_tests::cluster::Programs;
use quire_tests::process::run;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/usb/run.sh");
/// The first run also makes the guest's image, and QEMU emulates the processor.
const TIMEOUT: Duration = Duration::from_mins(35);

#[test]
#[ignore = "full tier"]
fn usb_printers_on_a_real_kernel_keep_their_devices_and_get_no_print_data() -> Result<()> {
    // The guest runs this machine's programs, so it must have the same processor and libraries.
    let can_boot = can_run(Need::Root, &["unshare", "--mount", "true"])
        && can_run(Need::Tool, &["grep", "-qx", "VERSION_CODENAME=bookworm", "/etc/os-release"])
        && can_run(Need::Tool, &["test", std::env::consts::ARCH, "=", "x86_64"])
        && can_run(Need::Tool, &["qemu-system-x86_64", "--version"])
        && can_run(Need::Tool, &["mmdebstrap", "--version"]);
    if !can_boot {
        return Ok(());
    }

    run(Path::new(SCRIPT), &[Programs::find()?.path(".")], TIMEOUT)?.ok().map(drop)
}
