//! A process of its own for a test that asserts on global state, such as metrics. `cargo test` runs the tests of a
//! program as threads of one process.

use std::process::Command;

/// Runs the current test in a new process, and returns true once it has passed there. The caller then returns.
/// Returns false in a process that runs only this test.
///
/// # Panics
/// If the test fails in the new process.
#[must_use]
pub fn passed_in_own_process() -> bool {
    // nextest starts each test in this way, too.
    if std::env::args().any(|argument| argument == "--exact") {
        return false;
    }

    let thread = std::thread::current();
    let name = thread.name().expect("the runner names each thread after its test");
    let mut command = Command::new(std::env::current_exe().expect("find the test program"));
    let output =
        command.args([name, "--exact", "--include-ignored"]).output().expect("start the test program");

    // Indented, so that `tests/run.sh` does not count this run's summary.
    let stdout = String::from_utf8_lossy(&output.stdout).replace('\n', "\n  ");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stdout.contains(" 1 passed;"), "{stdout}{stderr}");
    true
}
