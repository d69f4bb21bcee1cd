//! Entry point of the `quire-admin` program. See [`quire_admin_console::cli`].

fn main() -> std::process::ExitCode {
    quire_admin_console::cli::main()
}
