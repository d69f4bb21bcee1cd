//! Pacing of mail through a relay that has a rate limit. All servers that share a database also share the pace.

use std::time::Duration;

use quire_web::outgoing::SendFailure;

use crate::database::uint;
use crate::delivery::relay::RelayLine;
use crate::store::AdminStore;
use crate::store::delivery_queue::now_ms;

/// Microsoft 365 accepts 30 mails a minute from one mailbox.
const MICROSOFT_INTERVAL_MS: i64 = 2_100;
/// A turn that is further ahead than this was reserved before the clock was set back, and is ignored.
const MAX_WAIT_MS: i64 = 60_000;

fn is_microsoft(relay: &RelayLine) -> bool {
    let domains = [".office365.com", ".office365.us", "smtp-mail.outlook.com"];
    let has_microsoft_host = domains.iter().any(|domain| relay.host.trim_end_matches('.').ends_with(domain));
    let has_microsoft_login = relay
        .oauth
        .as_ref()
        .is_some_and(|oauth| oauth.token_url.starts_with("https://login.microsoftonline."));

    has_microsoft_host || has_microsoft_login
}

/// Reserves the next turn, and returns its time.
async fn take_turn(store: &AdminStore, now_ms: i64) -> Result<i64, sqlx::Error> {
    let mut tx = store.begin().await?;
    let take = sqlx::query_scalar(
        "UPDATE mail_relay SET next_send_ms = CASE WHEN next_send_ms BETWEEN $1 AND $1 + $3 THEN next_send_ms ELSE $1 END + $2
         RETURNING next_send_ms - $2",
    );
    let turn =
        take.bind(now_ms).bind(MICROSOFT_INTERVAL_MS).bind(MAX_WAIT_MS).fetch_optional(&mut *tx).await?;

    tx.commit().await?;
    Ok(turn.unwrap_or(now_ms))
}

/// Waits until the next mail may be sent.
pub(super) async fn wait_for_turn(store: &AdminStore, relay: &RelayLine) -> Result<(), SendFailure> {
    if !is_microsoft(relay) {
        return Ok(());
    }

    let turn_ms = take_turn(store, now_ms()).await.map_err(|error| {
        tracing::error!(
            %error,
            "cannot check the mail relay's rate limit in the database: the mail is not sent now. Queued \
             mail is tried again"
        );
        SendFailure::Unreachable("the database failed".to_owned())
    })?;
    tokio::time::sleep(Duration::from_millis(uint(turn_ms - now_ms()))).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::relay::stored_relay;

    #[tokio::test]
    async fn microsoft_365_gets_at_most_30_mails_in_any_minute() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let relay = "INSERT INTO mail_relay (one, host, port, security, sender) VALUES (1, 'smtp.office365.com', 587, 'starttls', 'a@b.test')";
        store.execute(sqlx::query(relay)).await.unwrap();
        let relay = stored_relay(&store).await.unwrap().unwrap();
        assert!(is_microsoft(&relay));
        assert!(!is_microsoft(&RelayLine { host: "smtp.example.com".to_owned(), ..relay }));

        let mut turns = vec![1_000_000];
        for _ in 0..20 {
            // Two senders each take a turn as soon as the last mail has been sent.
            let now_ms = turns[turns.len() - 1];
            turns
                .extend([take_turn(&store, now_ms).await.unwrap(), take_turn(&store, now_ms).await.unwrap()]);
        }

        assert!(turns[1..].windows(31).all(|run| run[30] - run[0] > 60_000), "{turns:?}");
        assert_eq!(take_turn(&store, 5).await.unwrap(), 5, "the clock was set back");
        store.close().await;
    }
}
