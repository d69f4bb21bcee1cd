//! The name under which the audit log records a request on the control socket.
//!
//! The command line states its system user. That is not verified: whoever can open the socket can also change the data
//! directory.

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use percent_encoding::percent_decode_str;
use quire_proto::input::clean_label;

use super::messages::USER_HEADER;
use crate::console::guard::header_text;

const OPERATOR: &str = "operator";

tokio::task_local! {
    static ACTOR: String;
}

/// Middleware that sets [`audit_actor`] for the request's handler.
pub(in crate::console) async fn identify_user(request: Request, next: Next) -> Response {
    let encoded = header_text(request.headers(), USER_HEADER).unwrap_or_default();
    let user = clean_label(&percent_decode_str(encoded).decode_utf8_lossy());
    let actor = if user.is_empty() { OPERATOR.to_owned() } else { format!("{OPERATOR}, {user}") };

    ACTOR.scope(actor, next.run(request)).await
}

/// The author of the current request, such as `operator, ann`. Call it in the handler's own task.
pub(in crate::console) fn audit_actor() -> String {
    ACTOR.try_with(String::clone).unwrap_or_else(|_| OPERATOR.to_owned())
}
