//! The bodies that the webhooks of Slack and Microsoft Teams accept.
//!
//! Invariant: a device's text stays text. It cannot mention a user or put a label on a link.

use quire_proto::text::strip_bidi;
use reqwest::Url;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Size limit of a message's text. Teams accepts a card of more than 28 KB, but then drops it.
const MAX_TEXT_BYTES: usize = 12_000;
/// The JSON that each line adds to a card.
const LINE_OVERHEAD_BYTES: usize = 90;
const MAX_LINE_BYTES: usize = 1_000;
const TEAMS_DOMAINS: [&str; 3] = [".webhook.office.com", ".logic.azure.com", ".api.powerplatform.com"];

/// What a webhook's receiver expects.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize, utoipa::ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum WebhookPayload {
    /// Quire's own fields, for a program
    #[default]
    Json,
    /// A message for Slack
    Slack,
    /// An Adaptive Card for Microsoft Teams
    Teams,
}

impl WebhookPayload {
    /// The payload that a URL names in its fragment, such as `#slack`, or else the one that its host needs.
    pub fn of_url(url: &str) -> Self {
        let Ok(url) = Url::parse(url.trim()) else { return Self::Json };
        let named = url.fragment().and_then(|word| clap::ValueEnum::from_str(word, true).ok());
        named.unwrap_or_else(|| match url.host_str().unwrap_or_default() {
            // Slack's workflow triggers, at other paths, take any flat JSON.
            "hooks.slack.com" | "hooks.slack-gov.com" if url.path().starts_with("/services/") => Self::Slack,
            host if TEAMS_DOMAINS.iter().any(|domain| host.ends_with(domain)) => Self::Teams,
            _ => Self::Json,
        })
    }

    /// The body of a chat message; `None` for [`WebhookPayload::Json`]. A long text is cut, with a line that says so.
    /// In Teams, `link` becomes a button.
    pub fn chat_body(self, title: &str, text: &str, link: Option<&str>) -> Option<Value> {
        match self {
            Self::Json => None,
            Self::Slack => {
                let text = fitting_lines(title, text).join("\n");
                let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
                Some(json!({"text": text, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false}))
            }
            Self::Teams => Some(teams_message(&fitting_lines(title, text), link)),
        }
    }
}

/// How many of the first entries fit into one chat message beside its title, given the bytes of each. At least one.
pub fn entries_that_fit(sizes: impl Iterator<Item = usize>) -> usize {
    let mut room = MAX_TEXT_BYTES - MAX_LINE_BYTES - LINE_OVERHEAD_BYTES;
    let mut count: usize = 0;
    for bytes in sizes {
        let Some(left) = room.checked_sub(bytes + LINE_OVERHEAD_BYTES) else { break };
        room = left;
        count += 1;
    }
    count.max(1)
}

/// The title, and as many lines of the text as fit.
fn fitting_lines(title: &str, text: &str) -> Vec<String> {
    let mut all = [title].into_iter().chain(text.lines()).filter(|line| !line.trim().is_empty());

    let mut kept = Vec::new();
    let mut bytes = 0;
    while bytes < MAX_TEXT_BYTES
        && let Some(line) = all.next()
    {
        let line =
            strip_bidi(&line[..line.floor_char_boundary(MAX_LINE_BYTES)]).replace(char::is_control, " ");
        bytes += line.len() + LINE_OVERHEAD_BYTES;
        kept.push(line);
    }

    let more = all.count() as u64;
    if more > 0 {
        kept.push(format!("… and {}. Quire's pages show everything.", crate::counted(&more, "more line")));
    }
    kept
}

fn teams_message(lines: &[String], link: Option<&str>) -> Value {
    // A TextBlock would be read as Markdown, and a TextRun is not.
    let block = |(index, line): (usize, &String)| {
        let mut run = json!({"type": "TextRun", "text": line.trim()});
        if index == 0 {
            run["weight"] = json!("Bolder");
        }
        let spacing = if line.starts_with(' ') { "None" } else { "Default" };
        json!({"type": "RichTextBlock", "spacing": spacing, "inlines": [run]})
    };
    let body: Vec<Value> = lines.iter().enumerate().map(block).collect();

    let button = link.map(|url| json!({"type": "Action.OpenUrl", "title": "Open in Quire", "url": url}));
    let card = json!({"type": "AdaptiveCard", "version": "1.2", "body": body, "actions": button.as_slice()});
    json!({"type": "message", "attachments": [{"contentType": "application/vnd.microsoft.card.adaptive", "content": card}]})
}

#[cfg(test)]
mod tests {
    use super::WebhookPayload::{self, Json, Slack, Teams};

    /// Nothing is resolved or contacted here.
    #[test]
    fn webhook_payload_format_is_chosen_by_the_urls_fragment_or_host() {
        for (url, payload) in [
            ("https://hooks.slack.com/services/T/B/x", Slack),
            ("https://hooks.slack.com/triggers/T/x", Json),
            ("https://a.b.environment.api.powerplatform.com:443/x?sig=y", Teams),
            ("https://prod-1.westeurope.logic.azure.com/x#json", Json),
            ("https://chat.example/hooks/x#slack", Slack),
            ("https://hooks.slack.com.example/services/x", Json),
        ] {
            assert_eq!(WebhookPayload::of_url(url), payload, "{url}");
        }
    }

    #[test]
    fn chat_webhook_text_is_escaped_and_truncated_to_fit() {
        let body = Slack.chat_body("A & B", "<!channel>\u{202e}", None).unwrap();
        assert_eq!(body["text"], "A &amp; B\n&lt;!channel&gt;");

        for line in ["x\n".to_owned(), "\"".repeat(5_000) + "\n"] {
            let card = Teams.chat_body("Digest", &line.repeat(500), None).unwrap().to_string();
            assert!(card.len() < 28_000 && card.contains("more lines"), "{}", card.len());
        }
    }
}
