//! The console's port while a node from a template waits for its cluster: it is live, but not ready.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use quire_web::routing::get;
use quire_web::{LimitedListener, MAX_CONSOLE_CONNECTIONS};
use tokio_util::sync::CancellationToken;

/// The host may not have the console's address yet.
const BIND_INTERVAL: Duration = Duration::from_secs(2);

/// Serves until it is dropped, which frees the port for the console.
pub(crate) async fn serve_while_waiting(address: SocketAddr) -> Infallible {
    let stop = CancellationToken::new();
    let _closes_connections = stop.clone().drop_guard();

    // No caller has logged in, so the reason is not shown here.
    let not_ready = || async {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            "waiting for its cluster: `quire status` on this machine says why\n",
        )
    };
    let router = Router::new().route("/livez", get(|| async { "ok\n" })).fallback(not_ready);

    loop {
        match quire_platform::tcp::listen(address).await {
            Ok(listener) => {
                let listener = LimitedListener::new(listener, MAX_CONSOLE_CONNECTIONS);
                quire_web::serve(listener, router.clone(), stop.clone()).await;
            }
            Err(error) => tracing::debug!(%error, %address, "cannot answer /livez yet"),
        }
        tokio::time::sleep(BIND_INTERVAL).await;
    }
}
