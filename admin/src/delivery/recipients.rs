//! Mail that only some of a destination's addresses have received. A retry goes to the others.

use std::collections::BTreeMap;

use quire_web::outgoing::receipt::MailReceipt;

use crate::delivery::destinations::DestinationLine;
use crate::delivery::message::QueuedRow;
use crate::store::AdminStore;

/// The deliveries of one message.
pub(super) struct MessageRows {
    pub(super) rows: Vec<QueuedRow>,
    /// The addresses that have all of them already.
    pub(super) served: Vec<String>,
}

impl MessageRows {
    /// Keeps the rows that the same addresses have as the first one. The others go into a later message.
    pub(super) async fn of(
        store: &AdminStore,
        destination: &DestinationLine,
        mut rows: Vec<QueuedRow>,
    ) -> Result<MessageRows, sqlx::Error> {
        let partly_sent = sqlx::query_as::<_, (i64, String)>(
            "SELECT key, sent_to FROM deliveries WHERE destination = $1 AND state = 'pending' AND sent_to IS NOT NULL",
        );
        let sent_to = BTreeMap::from_iter(partly_sent.bind(&destination.id).fetch_all(&store.read).await?);

        let of_first = rows.first().and_then(|row| sent_to.get(&row.key));
        rows.retain(|row| sent_to.get(&row.key) == of_first);
        let served = of_first.into_iter().flat_map(|list| list.split(',')).map(str::to_owned).collect();
        Ok(MessageRows { rows, served })
    }

    /// The value of `deliveries.sent_to` after an attempt. `None` if the relay accepted all recipients in the first attempt.
    pub(super) fn sent_to(&self, receipt: &MailReceipt) -> Option<String> {
        let is_partial = !self.served.is_empty() || !receipt.refused.is_empty();
        is_partial.then(|| [self.served.as_slice(), &receipt.accepted].concat().join(","))
    }
}

/// The error of a mail that has reached some addresses, but not all.
pub(super) fn refusal_error(receipt: &MailReceipt) -> Option<String> {
    receipt
        .refusals()
        .map(|refusals| format!("only some addresses have the mail: the relay refused {refusals}"))
}
