//! A stand-in for `quire.exe`, with which `tests/windows` tests the installer and the updater. It runs the node's service
//! code, without a node.

use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::process::Command;

use quire_platform::browser::ProcessGroup;
use quire_platform::process::{StopSignals, service_manager};
use quire_platform::{ServicePorts, files};

/// A marker, the version and the behaviour. A test makes another release by replacing these bytes in the program.
const RELEASE: &str = "stand-in-release 00.0.0 healthy";

fn main() -> io::Result<()> {
    let release: Vec<&str> = std::hint::black_box(RELEASE).split_whitespace().collect();
    let version = release[1];
    let behaviour = release[2];

    let service = service_manager().ok_or(io::ErrorKind::Unsupported)?;
    let data = service.paths()?.data;
    let arguments: Vec<String> = std::env::args().skip(1).collect();

    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["--version"] => writeln!(io::stdout(), "quire {version}"),
        ["service", "configure", ref console @ ..] => {
            service.create_directories()?;
            let console = console.first().and_then(|port| port.parse().ok());
            service.configure(ServicePorts { cluster: 7440, console })
        }
        ["service", "unconfigure"] => service.unconfigure(),
        ["service", "run"] => service.run(Box::new(move || run_node(&data, version, behaviour).is_ok())),
        // Stands for a long-running administrator command, which keeps the program's file in use.
        ["wait"] => until_stopped(|| writeln!(io::stdout(), "waiting")),
        ["browser", program] => {
            let (_child, _group, mut pipes) = ProcessGroup::spawn(Command::new(program))?;
            pipes.commands.write_all(b"ping")?;
            io::copy(&mut pipes.messages.take(64), &mut io::stdout()).map(drop)
        }
        _ => Err(io::ErrorKind::InvalidInput.into()),
    }
}

/// Reports its health for the update request whose id is its version, and writes a file after a clean stop.
fn run_node(data: &Path, version: &str, behaviour: &str) -> io::Result<()> {
    let problem = match behaviour {
        "healthy" => "null",
        "offline" => "\"it has not read a device\"",
        _ => std::process::exit(1),
    };

    let health = format!(r#"{{"id":"{version}","process":{},"problem":{problem}}}"#, std::process::id());
    files::create_private_dir_all(&data.join("update"))?;
    until_stopped(|| std::fs::write(data.join("update/health.json"), health))?;
    std::fs::write(data.join("stopped"), version)
}

fn until_stopped(announce: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut signals = StopSignals::listen()?;
        announce()?;
        signals.recv().await;
        Ok(())
    })
}
