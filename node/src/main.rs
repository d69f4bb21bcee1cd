//! Entry point of `quire`: the node, its command line and its console.

#[path = "../../web/src/manual/embedded.rs"]
mod manual;

fn main() -> std::process::ExitCode {
    quire_web::manual::install(manual::FILES);
    quire_node::cli::main()
}
