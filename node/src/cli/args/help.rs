//! The layout of `--help`: headings and examples, and the tips for guessed commands.

use clap::{Command, CommandFactory as _};
use quire_web::packaging::CommandGroup;
use quire_web::usage_tip::UsageTip;

use super::Arguments;

/// The sections of `--help`.
pub(crate) const COMMAND_GROUPS: &[CommandGroup] = &[
    ("Set up", "init join secret enroll settings login-link api-token proxy node"),
    ("Find printers", "discover networks segments sweep coverage why units reachability plan"),
    ("Printers and their readings", "devices device read readings alerts events exposure"),
    ("Duplicates", "review merge split decisions undo"),
    (
        "Run the cluster",
        "status members timeline token ok-to-stop drain resume remove transfer-leader certificates rotate",
    ),
    ("Diagnose and recover", "doctor bundle audit backup restore recover rejoin"),
    ("Support more models", "record script approvals"),
];

pub(crate) const TIPS: &[UsageTip] = &[
    ("scan search find", "'quire discover NETWORK' searches once; 'quire sweep' makes a cluster search now"),
    ("nodes", "'quire members' lists the nodes"),
    ("start serve", "'quire node' runs a node"),
    ("stop restart", "'systemctl stop quire' stops this node; 'quire ok-to-stop' says whether that is safe"),
    ("config configure", "'quire settings' shows and changes the settings"),
];

/// The help of a command with many options.
struct CommandHelp {
    /// As it is typed after `quire`.
    name: &'static str,
    /// Each heading, and the field names of its options with a space between them.
    headings: &'static [(&'static str, &'static str)],
    /// Each example's purpose, and its arguments.
    examples: &'static [(&'static str, &'static str)],
}

const SNMP: (&str, &str) = ("SNMP", "community v1 v2c port");
const SNMP_V3: (&str, &str) =
    ("SNMPv3", "v3_user v3_auth v3_auth_pass v3_priv v3_priv_pass v3_priv_extension v3_context");

const DISCOVER: CommandHelp = CommandHelp {
    name: "discover",
    headings: &[
        ("Where to search", "exclude hops nearby local"),
        SNMP,
        SNMP_V3,
        ("What to read", "without_snmp http_port no_http no_ipp no_read"),
        ("Speed", "rate dscp timeout retries thorough no_ping max_time"),
        ("Output", "explain progress summary"),
    ],
    examples: &[
        ("Search this machine's own networks", "--hops 0"),
        ("Search one network, and print a table for a spreadsheet", "10.1.0.0/24 --format csv"),
        ("Use the community in a file", "10.1.0.0/24 --community @community.txt"),
        (
            "Read one printer by SNMPv3",
            "10.1.0.5 --v3-user meter --v3-auth sha256 --v3-auth-pass @password.txt",
        ),
        ("See what a search would send, without sending it", "10.1.0.0/16 --exclude 10.1.9.0/24 --explain"),
    ],
};

const RECORD: CommandHelp = CommandHelp {
    name: "record",
    headings: &[("Output", "keep"), SNMP, SNMP_V3, ("Speed", "rate timeout retries")],
    examples: &[("Record one printer", "10.1.0.5 > printer.snmprec")],
};

const LEARN: CommandHelp = CommandHelp {
    name: "script learn",
    headings: &[
        ("The printer", "mono color recording test_page"),
        SNMP,
        SNMP_V3,
        ("Speed", "rate timeout retries"),
    ],
    examples: &[(
        "Learn from the counter page of one printer",
        "10.1.0.5 --mono 91164 --color 29940 > learned.rhai",
    )],
};

const NODE: CommandHelp = CommandHelp {
    name: "node",
    headings: &[
        ("This node", "config name zone witness vote"),
        ("Addresses", "listen advertise console login"),
        ("First start, one node at a time", "setup init join token"),
        ("First start, the same on every machine", "cluster peers secret settings connect"),
        ("Daily backups", "backup_dir backup_hour backup_keep backup_passphrase"),
    ],
    examples: &[
        ("Set the node up in a browser", "--data-dir data --setup"),
        ("Create a cluster", "--data-dir data --init acme"),
        (
            "Join it, with a token from `quire token create`",
            "--data-dir data --join pc1:7440 --token @token.txt",
        ),
        (
            "Start three machines with one line, and a secret from `quire secret create`",
            "--data-dir data --cluster acme --peers pc1:7440,pc2:7440,pc3:7440 --secret @secret",
        ),
        ("Start a member again", "--data-dir data"),
    ],
};

const COMMANDS: [CommandHelp; 4] = [DISCOVER, RECORD, LEARN, NODE];

/// The command line with its headings and examples.
pub(crate) fn program() -> Command {
    let mut program = Arguments::command().mut_args(|option| option.help_heading("Global options"));
    for help in COMMANDS {
        let apply = |command| help.apply(command);
        program = match help.name.split_once(' ') {
            Some((parent, name)) => {
                program.mut_subcommand(parent, |parent| parent.mut_subcommand(name, apply))
            }
            None => program.mut_subcommand(help.name, apply),
        };
    }
    program
}

impl CommandHelp {
    fn apply(&self, mut command: Command) -> Command {
        for &(heading, options) in self.headings {
            for (position, id) in options.split(' ').enumerate() {
                command = command.mut_arg(id, |option| option.help_heading(heading).display_order(position));
            }
        }

        let example = |(purpose, arguments): &(&str, &str)| {
            format!("  {purpose}:\n    quire {} {arguments}", self.name)
        };
        let examples: Vec<String> = self.examples.iter().map(example).collect();
        let style = *command.get_styles().get_header();
        command.after_help(format!("{style}Examples:{style:#}\n{}", examples.join("\n\n")))
    }
}

#[cfg(test)]
mod tests {
    use quire_web::usage_tip::with_tip;

    use super::*;

    fn message(line: &str) -> String {
        with_tip(program().try_get_matches_from(line.split(' ')).unwrap_err(), TIPS).to_string()
    }

    #[test]
    fn cli_help_has_every_option_under_a_heading_and_valid_examples() {
        for CommandHelp { name, examples, .. } in COMMANDS {
            let root = program();
            let command = name.split(' ').fold(&root, |parent, word| parent.find_subcommand(word).unwrap());
            for option in command.get_arguments() {
                let is_listed = !option.is_positional() && !option.is_hide_set();
                assert_eq!(option.get_help_heading().is_some(), is_listed, "{name} {}", option.get_id());
            }

            let help = message(&format!("quire {name} --help"));
            assert!(
                help.contains("Global options:\n      --data-dir") && help.contains("Examples:"),
                "{help}"
            );

            for (_, arguments) in examples {
                // Without `@`, no file is read.
                let line = format!("quire {name} {arguments}").replace('@', "");
                program().try_get_matches_from(line.split(' ').take_while(|word| *word != ">")).unwrap();
            }
        }
    }

    #[test]
    fn guessed_command_or_option_gets_one_tip_with_the_right_one() {
        for (line, wanted) in [
            ("quire printers", "'devices'"),
            ("quire version", "'--version'"),
            ("quire --json", "'--format json'"),
            ("quire devices --json", "'--format json'"),
            ("quire discover 10.1.0.5 --csv", "'--format csv'"),
            ("quire scan", "'quire discover NETWORK'"),
            ("quire doctr", "'doctor'"),
        ] {
            let message = message(line);
            assert!(message.contains(wanted) && message.matches("tip:").count() == 1, "{message}");
        }
    }
}
