//! A relay's answers to the recipients of one mail.

/// Who has received a mail, and who was refused. It is empty for a message without recipients, such as a webhook's.
#[derive(Debug, Default)]
pub struct MailReceipt {
    pub accepted: Vec<String>,
    pub refused: Vec<RefusedRecipient>,
}

#[derive(Debug)]
pub struct RefusedRecipient {
    pub address: String,
    /// The relay's reply.
    pub why: String,
    /// Whether the relay may accept the address later.
    pub is_temporary: bool,
}

impl MailReceipt {
    /// Whether a retry may reach more recipients.
    pub fn needs_retry(&self) -> bool {
        self.refused.iter().any(|refused| refused.is_temporary)
    }

    /// Whether the relay has refused all whom the mail was offered to.
    pub fn has_reached_nobody(&self) -> bool {
        self.accepted.is_empty() && !self.refused.is_empty()
    }

    /// The refused addresses, and then the relay's replies, which may be cut off. `None` if nobody was refused.
    pub fn refusals(&self) -> Option<String> {
        let addresses = Vec::from_iter(self.refused.iter().map(|refused| refused.address.as_str()));
        let mut replies = Vec::from_iter(self.refused.iter().map(|refused| refused.why.as_str()));
        replies.dedup();

        (!addresses.is_empty()).then(|| format!("{}: {}", addresses.join(", "), replies.join("; ")))
    }
}
