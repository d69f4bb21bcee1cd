//! What both command lines offer to a package: shell completions and man pages.

use std::io::{self, Write as _};
use std::path::PathBuf;

use clap::{Command, Subcommand};
use clap_complete::Shell;

/// The conventions that the `--help` of both programs ends with.
pub const HELP_FOOTER: &str = "An environment variable QUIRE_<OPTION>, such as QUIRE_DATA_DIR, can replace any long option.\n\
                               Exit status: 0 on success, 1 on failure, 2 on wrong usage.";

/// The commands that describe the command line itself. They need no data directory.
#[derive(Debug, Subcommand)]
pub enum ManualCommand {
    /// Print the completion script for a shell
    Completions {
        /// The shell that loads the script
        shell: Shell,
    },
    /// Write a man page for each command
    #[command(hide = true)]
    ManPages {
        /// Created if it is missing
        dir: PathBuf,
    },
}

impl ManualCommand {
    /// Writes the completions or the pages of `program`.
    ///
    /// # Errors
    /// When stdout is closed, or the directory cannot be written.
    pub fn run(&self, mut program: Command) -> io::Result<()> {
        match self {
            ManualCommand::Completions { shell } => {
                // clap_complete panics when a write fails, so it writes to memory.
                let (name, mut script) = (program.get_name().to_owned(), Vec::new());
                clap_complete::generate(*shell, &mut program, name, &mut script);
                io::stdout().write_all(&script)
            }
            ManualCommand::ManPages { dir } => {
                std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(program, dir)).map_err(
                    |error| io::Error::new(error.kind(), format!("write to {}: {error}", dir.display())),
                )
            }
        }
    }
}
