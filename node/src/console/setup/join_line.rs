//! The line that "Add a node" shows and the set-up page reads: a member's address and a join token.

use zeroize::Zeroizing;

const TOKEN_PREFIX: &str = "quire1.";

/// A parsed line.
pub(in crate::console) struct JoinLine {
    /// `host:port` of a member.
    pub(in crate::console) member: String,
    pub(in crate::console) token: Zeroizing<String>,
}

impl JoinLine {
    /// The text to copy. It has the form of the options of `quire node`.
    pub(in crate::console) fn text(&self) -> String {
        format!("--join {} --token {}", self.member, *self.token)
    }

    /// Reads a pasted line. It may be part of a whole command, lack the option names, or be wrapped by a mail program.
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
    word.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_read_as_people_paste_it() {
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
        let error = |text: &str| JoinLine::parse(text).err().unwrap();
        assert!(error("--join 10.0.0.1:7440").contains("no join token"));
        assert!(error(&token).contains("no address") && !error(&token).contains(&token));
    }
}
