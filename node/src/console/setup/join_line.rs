//! The line that "Add a node" and `quire token create` show: a member's address and a join token. A shell can run it, and
//! the set-up page can read it.

use quire_proto::input::HostPort;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

const TOKEN_PREFIX: &str = "quire1.";

/// A member's address and a token for joining its cluster.
#[derive(Deserialize, Serialize)]
pub(crate) struct JoinLine {
    /// `host:port` of a member.
    pub(crate) member: String,
    pub(crate) token: Zeroizing<String>,
}

impl JoinLine {
    /// The text to copy on Linux. `echo` is built into the shell, so the token is in neither the process list nor sudo's log.
    pub(crate) fn text(&self) -> String {
        self.text_with("sudo ")
    }

    /// The text to copy into an administrator's PowerShell.
    pub(crate) fn text_for_windows(&self) -> String {
        self.text_with("")
    }

    /// Returns the text with the prefix `sudo`, which may be empty, before its command.
    pub(crate) fn text_with(&self, sudo: &str) -> String {
        format!("echo {} | {sudo}{}", *self.token, self.command())
    }

    /// The command that reads the token.
    pub(crate) fn command(&self) -> String {
        // A shell takes the brackets of an IPv6 address for a file name pattern.
        let quote = if self.member.contains('[') { "'" } else { "" };
        format!("quire join {quote}{}{quote}", self.member)
    }

    /// Parses a pasted line. It may be part of a whole command, lack the option names, or be wrapped by a mail
    /// program.
    pub(in crate::console) fn parse(text: &str) -> Result<JoinLine, String> {
        let missing = |what: &str| {
            format!(
                "The line has no {what}. Copy all of it from “Add a node” in the console of a cluster member."
            )
        };
        let is_separator = |c: char| c.is_whitespace() || "=\"'`<>\\“”\u{200b}\u{feff}".contains(c);
        let words: Vec<&str> = text.split(is_separator).filter(|word| !word.is_empty()).collect();

        let start = words.iter().position(|word| word.starts_with(TOKEN_PREFIX) && !is_address(word));
        let start = start.ok_or_else(|| missing("join token"))?;
        let token = words[start..].iter().flat_map(|word| word.chars()).take(JOIN_TOKEN_CHARS).collect();

        let named = words.windows(2).find(|pair| pair[0] == "--join").map(|pair| pair[1]);
        let member = named.or_else(|| words.iter().copied().find(|word| is_address(word)));
        let member = member.filter(|word| is_address(word)).ok_or_else(|| missing("address with a port"))?;

        Ok(JoinLine { member: member.to_owned(), token: Zeroizing::new(token) })
    }
}

/// The length of every token with [`TOKEN_PREFIX`]. It tells where a token that was wrapped ends.
const JOIN_TOKEN_CHARS: usize = 98;

fn is_address(word: &str) -> bool {
    let parts = HostPort::split(word);
    !parts.host.is_empty() && parts.port_number().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_join_command_is_parsed_from_wrapped_quoted_or_embedded_text() {
        let token = format!("quire1.{}", "a-_9".repeat(23))[..JOIN_TOKEN_CHARS].to_owned();
        let (head, tail) = token.split_at(40);
        let shown = JoinLine { member: "quire1.example:7440".into(), token: token.clone().into() }.text();

        for pasted in [
            format!("  {shown}\r\n"),
            format!("quire1.example:7440 {token}"),
            format!("> --join quire1.example:7440 --token {head}\r\n> {tail}\r\nRegards"),
            format!("quire node --listen 10.0.0.2:7440 --token='{token}' \\\n --join=quire1.example:7440"),
        ] {
            let line = JoinLine::parse(&pasted).unwrap();
            assert_eq!((line.member.as_str(), &*line.token), ("quire1.example:7440", &token), "{pasted}");
        }

        let shown = JoinLine { member: "[fd00::1]:7440".into(), token: token.clone().into() }.text();
        assert!(shown.ends_with(" '[fd00::1]:7440'"), "{shown}");
        assert_eq!(JoinLine::parse(&shown).unwrap().member, "[fd00::1]:7440");

        let error = |text: &str| JoinLine::parse(text).err().unwrap();
        assert!(error("--join 10.0.0.1:7440").contains("no join token"));
        assert!(error(&token).contains("no address") && !error(&token).contains(&token));
    }
}
