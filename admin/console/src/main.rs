//! Entry point of the `quire-admin` program. See [`quire_admin_console::cli`].

#[path = "../../../web/src/manual/embedded.rs"]
mod manual;

fn main() -> std::process::ExitCode {
    quire_web::manual::install(manual::FILES);
    quire_admin_console::cli::main()
}
