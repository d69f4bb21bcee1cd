//! Entry point of the `quire-admin` program. See [`quire_admin::cli`].

fn main() -> std::process::ExitCode {
    quire_admin::cli::main()
}
