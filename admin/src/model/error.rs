//! Reasons for refusing a user, an enrolment or a link.

use quire_proto::message::RefusalCode;
use quire_web::FormError;
use quire_web::list::BadListQuery;

use crate::database::AdminStoreError;

const MAX_QUOTED_CHARS: usize = 500;

pub(crate) fn malformed(what: impl Into<String>) -> LinkError {
    LinkRefusal::Malformed(what.into()).into()
}

fn field_prefix(name: &str) -> String {
    format!("`{name}`: ")
}

/// What a request names in vain, where a command has its own advice for that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnknownName {
    Customer,
    Device,
    Layout,
}

/// Why a request of a user, a token or a command is refused. The text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum ActionError {
    /// The request itself is wrong.
    #[error("{0}")]
    Invalid(FormError),
    /// The caller's role or scope does not allow it.
    #[error("{0}")]
    Forbidden(String),
    /// It does not exist, or is outside the caller's scope.
    #[error("{0}")]
    NotFound(String),
    /// Like [`Self::NotFound`], and says what it is.
    #[error("{1}")]
    Unknown(UnknownName, String),
    /// The current state does not allow it.
    #[error("{0}")]
    Conflict(FormError),
    #[error(transparent)]
    Store(#[from] AdminStoreError),
}

impl ActionError {
    pub fn invalid(why: impl Into<FormError>) -> Self {
        ActionError::Invalid(why.into())
    }

    pub fn invalid_field(field: &str, why: impl Into<String>) -> Self {
        ActionError::Invalid(FormError::new(field, why))
    }

    pub fn conflict(why: impl Into<FormError>) -> Self {
        ActionError::Conflict(why.into())
    }

    pub fn no_site(name: &str) -> Self {
        ActionError::NotFound(format!("no site named `{name}`"))
    }

    /// The field that a form marks.
    pub fn field(&self) -> Option<&str> {
        match self {
            ActionError::Invalid(why) | ActionError::Conflict(why) => why.field.as_deref(),
            _ => None,
        }
    }

    /// Sets the field that a form marks. The text stays.
    pub fn in_field(mut self, name: &str) -> Self {
        if let ActionError::Invalid(why) | ActionError::Conflict(why) = &mut self {
            why.field = Some(name.to_owned());
        }
        self
    }

    /// Changes the field, for a form that has another name for it.
    pub fn rename_field(self, from: &str, to: &str) -> Self {
        if self.field() == Some(from) { self.in_field(to) } else { self }
    }

    /// Like [`Self::in_field`], and begins the text with the name, for a text that fits several fields.
    pub fn naming_field(self, name: &str) -> Self {
        self.in_field(name).reword(|why| field_prefix(name) + why)
    }

    /// Replaces the name that [`Self::naming_field`] put into the text with the field's label.
    pub fn with_label(self, name: &str, label: &str) -> Self {
        self.reword(|why| match why.strip_prefix(&field_prefix(name)) {
            Some(rest) => format!("{label}: {rest}"),
            None => why.to_owned(),
        })
    }

    /// Adds the refused text, by which a user finds it among several of one kind.
    pub(crate) fn quoting(self, text: &str) -> Self {
        let shown: String =
            text.chars().filter(|letter| !letter.is_control()).take(MAX_QUOTED_CHARS).collect();
        self.reword(|why| format!("{why}: change `{shown}`"))
    }

    fn reword(mut self, change: impl FnOnce(&str) -> String) -> Self {
        if let ActionError::Invalid(why) | ActionError::Conflict(why) = &mut self {
            why.text = change(&why.text);
        }
        self
    }

    /// The text for a failed step of a request whose earlier steps took effect, and must still be reported.
    /// A failure of the store goes to the log, and the text names the server as its cause.
    pub fn into_step_failure(self) -> String {
        match self {
            ActionError::Store(error) => {
                tracing::error!(%error, "a request was only partly carried out because of a database error");
                "the Web Admin's database failed: try again later".to_owned()
            }
            refusal => refusal.to_string(),
        }
    }

    /// Converts the violation of a unique index into a conflict with this message.
    pub(crate) fn if_duplicate(message: impl Into<FormError>) -> impl FnOnce(sqlx::Error) -> Self {
        move |error| match error {
            sqlx::Error::Database(error) if error.is_unique_violation() => ActionError::conflict(message),
            error => error.into(),
        }
    }
}

impl From<BadListQuery> for ActionError {
    fn from(BadListQuery(why): BadListQuery) -> Self {
        ActionError::invalid(why)
    }
}

impl From<sqlx::Error> for ActionError {
    fn from(error: sqlx::Error) -> Self {
        ActionError::Store(error.into())
    }
}

/// Why a registration is refused.
#[derive(Debug, thiserror::Error)]
pub enum RegisterError {
    /// The code is unknown. That includes a code that expired long ago.
    #[error("the code is wrong")]
    Wrong,
    #[error(
        "the code has expired or was cancelled: the site's Manage page in the Web Admin, or `quire-admin site code`, makes a new one"
    )]
    Expired,
    /// Another cluster used the code, or this one did with other keys.
    #[error("the code has been used already")]
    Used,
    /// A cluster can belong to only one site.
    #[error("this cluster already belongs to the site `{0}`")]
    Enrolled(String),
    #[error(transparent)]
    Store(#[from] AdminStoreError),
}

/// Why a link or one of its messages is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkRefusal {
    /// A higher epoch was accepted before.
    #[error(
        "{}: another leader or a copy of this cluster has the link, with epoch {highest}. If this lasts, stop one copy: \
         the other uploads again by itself",
        RefusalCode::Epoch
    )]
    Epoch {
        /// The highest epoch that was ever accepted for the cluster.
        highest: u64,
    },
    /// A newer stream of the site took this one's place.
    #[error("{}: another stream of the site is newer", RefusalCode::Replaced)]
    Replaced {
        /// The highest epoch that was ever accepted for the cluster.
        highest: u64,
    },
    /// A batch does not continue where the last one ended.
    #[error("gap: expected {expected}, got {got}")]
    Gap {
        /// The sequence number after the last one that was stored.
        expected: u64,
        /// The batch's first sequence number.
        got: u64,
    },
    /// Another cluster presents the site's certificate.
    #[error("cluster: the site is enrolled by another cluster")]
    Cluster,
    /// A node presents another node's certificate.
    #[error("node: the certificate is another node's")]
    Node,
    /// The node is no longer a member of its cluster.
    #[error("{}: the node was removed from its cluster", RefusalCode::Removed)]
    Removed,
    /// The site was revoked, or this server does not know it.
    #[error("{}: this site may no longer connect", RefusalCode::Revoked)]
    Revoked,
    /// The site uses a newer wire version.
    #[error("version: this server speaks wire version {}", quire_proto::WIRE_VERSION)]
    Version,
    /// The site's leader runs a release that cannot resend readings after a restore.
    #[error(
        "outdated: the Web Admin no longer accepts releases before 0.3.0. Install release 0.10.0 on all nodes first. \
         The site keeps its billable readings, and uploads them then"
    )]
    Outdated,
    /// A message that no correct site sends.
    #[error("malformed: {0}")]
    Malformed(String),
}

impl LinkRefusal {
    /// The epoch that fences the caller; 0 if the refusal is not about epochs.
    pub(crate) fn highest(&self) -> u64 {
        match self {
            LinkRefusal::Epoch { highest } | LinkRefusal::Replaced { highest } => *highest,
            _ => 0,
        }
    }

    /// The word before the colon, for metrics.
    pub fn word(&self) -> &'static str {
        match self {
            LinkRefusal::Epoch { .. } => "epoch",
            LinkRefusal::Replaced { .. } => "replaced",
            LinkRefusal::Gap { .. } => "gap",
            LinkRefusal::Cluster => "cluster",
            LinkRefusal::Node => "node",
            LinkRefusal::Removed => "removed",
            LinkRefusal::Revoked => "revoked",
            LinkRefusal::Version => "version",
            LinkRefusal::Outdated => "outdated",
            LinkRefusal::Malformed(_) => "malformed",
        }
    }
}

/// Either the store failed, or the caller is refused.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// Not the caller's fault, so it may retry.
    #[error(transparent)]
    Store(#[from] AdminStoreError),
    #[error(transparent)]
    Refused(#[from] LinkRefusal),
}

impl From<sqlx::Error> for LinkError {
    fn from(error: sqlx::Error) -> Self {
        LinkError::Store(error.into())
    }
}

impl From<sqlx::Error> for RegisterError {
    fn from(error: sqlx::Error) -> Self {
        RegisterError::Store(error.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_failure_blames_the_server_without_quoting_the_database() {
        let text = ActionError::from(sqlx::Error::PoolClosed).into_step_failure();
        assert_eq!(text, "the Web Admin's database failed: try again later");
        assert_eq!(ActionError::no_site("a").into_step_failure(), "no site named `a`");
    }
}
