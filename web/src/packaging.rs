//! The self-documentation of both command lines: the groups of `--help`, shell completions, man pages and the manual.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use clap::{Command, Subcommand};
use clap_complete::Shell;

/// The conventions that the `--help` of both programs ends with.
pub const HELP_FOOTER: &str = "An environment variable QUIRE_<OPTION>, such as QUIRE_DATA_DIR, can replace any long option.\n\
                               Exit status: 0 on success, 1 on failure, 2 on wrong usage.";

/// A heading of `--help`, and the names of its commands with a space between them.
pub type CommandGroup = (&'static str, &'static str);

/// Makes `--help` list the commands by task. Commands that are in no group come last, under `Other`.
///
/// The groups are indented under `Commands:`, because scripts read that section.
pub fn with_command_groups(program: Command, groups: &[CommandGroup]) -> Command {
    let visible: Vec<&Command> = program.get_subcommands().filter(|command| !command.is_hide_set()).collect();
    let width = visible.iter().map(|command| command.get_name().len()).max().unwrap_or(0);

    let section = |heading: &str, commands: Vec<&Command>| {
        // Padded names align all sections, and clap wraps the texts to the terminal.
        let entry = |command: &&Command| {
            let about = command.get_about().cloned().unwrap_or_default();
            Command::new(format!("{:width$}", command.get_name())).about(about)
        };
        let listing = Command::new("").disable_help_subcommand(true).subcommands(commands.iter().map(entry));
        format!(" {heading}:\n{}", listing.help_template("{subcommands}").render_help())
    };

    let mut others = visible.clone();
    let mut sections = Vec::new();
    for (heading, names) in groups {
        let named =
            names.split(' ').filter_map(|name| visible.iter().find(|command| command.get_name() == name));
        sections.push(section(heading, named.copied().collect()));
        others.retain(|command| names.split(' ').all(|name| name != command.get_name()));
    }

    let help = Command::new("help").about("Print this message or the help of a command");
    others.push(&help);
    sections.push(section("Other", others));

    let commands = sections.join("\n");
    program.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\nCommands:\n{commands}\nOptions:\n{{options}}{{after-help}}"
    ))
}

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
    /// Write the manual as HTML files
    #[command(hide = true)]
    HtmlManual {
        /// Created if it is missing
        dir: PathBuf,
    },
}

impl ManualCommand {
    /// Writes the completion script or the man pages of `program`, or the manual.
    pub fn run(&self, mut program: Command) -> io::Result<()> {
        match self {
            ManualCommand::Completions { shell } => {
                // clap_complete panics when a write fails, so it writes to memory.
                let name = program.get_name().to_owned();
                let mut script = Vec::new();
                clap_complete::generate(*shell, &mut program, name, &mut script);
                io::stdout().write_all(&script)
            }
            ManualCommand::ManPages { dir } => fill_dir(dir, |dir| clap_mangen::generate_to(program, dir)),
            ManualCommand::HtmlManual { dir } => fill_dir(dir, crate::manual::write_to),
        }
    }
}

/// Creates a directory and calls `write` with it. An error names the directory.
fn fill_dir(dir: &Path, write: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let written = std::fs::create_dir_all(dir).and_then(|()| write(dir));
    written.map_err(|error| io::Error::new(error.kind(), format!("write to {}: {error}", dir.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cli_help_indents_command_groups_under_the_commands_heading() {
        let program = Command::new("p").subcommands([Command::new("a"), Command::new("b")]);
        let help = with_command_groups(program, &[("First", "a")]).render_help().to_string();

        let headings: Vec<&str> = help.lines().filter(|line| line.ends_with(':')).collect();
        assert_eq!(headings, ["Commands:", " First:", " Other:", "Options:"]);
    }
}
