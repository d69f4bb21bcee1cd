//! The name under which a site records a user or token of the Web Admin.

const WEB_ADMIN: &str = "web admin";

/// The actor for `user`, which is empty if the Web Admin named none.
pub fn of_web_admin_user(user: &str) -> String {
    if user.is_empty() { WEB_ADMIN.to_owned() } else { format!("{WEB_ADMIN} ({user})") }
}

/// The inverse of [`of_web_admin_user`]. `None` if the actor names no such user.
pub fn web_admin_user(actor: &str) -> Option<&str> {
    actor.strip_prefix(WEB_ADMIN)?.strip_prefix(" (")?.strip_suffix(')')
}
