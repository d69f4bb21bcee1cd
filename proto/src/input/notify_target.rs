//! The kinds of notification target that have an address.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotifyKind {
    Mail,
    Webhook,
}

impl NotifyKind {
    /// The kind that a target's scheme names, even if the rest is wrong.
    pub fn of(target: &str) -> Option<NotifyKind> {
        match target.split_once(':')?.0 {
            "mailto" => Some(NotifyKind::Mail),
            "webhook" => Some(NotifyKind::Webhook),
            _ => None,
        }
    }
}
