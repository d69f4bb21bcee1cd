//! Single mails that bypass the queue, such as invitations. Their text may hold a secret link, so nothing is stored.

use std::time::Duration;

use quire_web::outgoing::catch_panic;
use quire_web::outgoing::mail::OutgoingMail;

use crate::authority::AdminCa;
use crate::database::AdminStoreError;
use crate::delivery::quota::take_manual;
use crate::delivery::relay::{checked_mailbox, stored_relay};
use crate::delivery::transport::{NO_RELAY, RelayMail, send_through_relay};
use crate::jobs::ServerJobKey;
use crate::model::ActionError;
use crate::store::AdminStore;
use crate::{clock, secret};

/// Short, because a user waits for the result.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether a mail relay is set.
pub async fn has_relay(store: &AdminStore) -> Result<bool, AdminStoreError> {
    Ok(stored_relay(store).await?.is_some())
}

/// Opens the server's CA, or returns `None` if it is missing or unreadable.
fn open_existing_ca(store: &AdminStore) -> Option<AdminCa> {
    // `AdminCa::open` would create a missing file.
    if !store.dir.join("ca.pem").exists() {
        return None;
    }
    AdminCa::open(&store.dir, clock::now()).ok()
}

/// Sends one mail to one address, once, and returns when the relay has accepted it. A wrong address is
/// [`ActionError::Invalid`]; a missing or failing relay, or a quota that is used up, is [`ActionError::Conflict`].
pub async fn mail_now(store: &AdminStore, to: &str, subject: &str, text: &str) -> Result<(), ActionError> {
    // Drops the display name, which would be free text.
    let to = checked_mailbox(to)?.email.to_string();
    let relay = stored_relay(store).await?.ok_or_else(|| ActionError::conflict(NO_RELAY))?;
    let authority = open_existing_ca(store).ok_or_else(|| {
        ActionError::conflict("mail needs the server's ca.pem: give its directory as --data-dir")
    })?;

    if !store.is_unrestricted() {
        let mut tx = store.begin().await?;
        take_manual(store, &mut tx, 1).await?;
        tx.commit().await?;
    }

    quire_proto::tls::install_provider();

    let id = secret::random_word(26).map_err(AdminStoreError::Random)?;
    let mail = OutgoingMail { to, id, subject: subject.to_owned(), text: text.to_owned() };
    let mail = RelayMail { mail, attachment: None, served: &[], timeout: DIRECT_TIMEOUT };
    let dealer = store.dealer().await?;
    let key = ServerJobKey::of(&authority);
    let sent = catch_panic(send_through_relay(store, &key, &relay, &dealer, mail)).await;
    sent.map(drop).map_err(|failure| ActionError::conflict(failure.reason().to_owned()))
}
