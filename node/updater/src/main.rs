//! The program `quire-updater`.

use std::process::ExitCode;

#[expect(clippy::print_stderr, reason = "the command's error message")]
fn main() -> ExitCode {
    match quire_updater::run_command() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("quire-updater: {error:#}");
            ExitCode::FAILURE
        }
    }
}
