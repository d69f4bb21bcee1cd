//! A composed message, ready to be sent.

use serde_json::Value;

use crate::export::spool::ExportFile;

/// A larger bill is not attached to a mail. Base64 makes it 20 MB, which most relays accept.
pub(super) const MAX_ATTACHMENT_BYTES: u64 = 14 << 20;

/// The file of a bill, a statement or a meter feed.
pub(super) struct MessageFile {
    pub(super) name: String,
    pub(super) content_type: &'static str,
    pub(super) export: ExportFile,
    /// Headers that describe the file in a webhook's request.
    pub(super) headers: Vec<(&'static str, String)>,
}

/// A message in both forms: as text for mail, and as JSON for a webhook.
pub(super) struct OutgoingMessage {
    /// Stays the same when the message is retried. A bill with different figures gets a different id.
    pub(super) id: String,
    /// `alert`, `digest`, `bill`, `meters` or `test`.
    pub(super) event: &'static str,
    pub(super) subject: String,
    pub(super) text: String,
    /// A webhook's body, unless there is a file.
    pub(super) json: Value,
    pub(super) file: Option<MessageFile>,
}
