//! Site names. A name is unique within its customer. But commands and routes name a site without its customer, so if
//! another customer already uses the name, the customer is appended: `Head office (Acme)`.

use sqlx::AnyConnection;

use crate::database::fold_case;
use crate::model::{ActionError, CustomerKey};
use crate::sites::name_taken;
use crate::store::customers::MAX_NAME_CHARS;

/// How many full names are tried. More than two are needed only if long names are truncated to the same text.
const MAX_ATTEMPTS: usize = 1_000;

/// The columns `name` and `short_name`.
pub(super) struct SiteName {
    pub(super) full: String,
    pub(super) short: Option<String>,
}

/// Why a site needs a name, which decides the names that it may take.
#[derive(Clone, Copy)]
pub(super) enum NamePurpose<'a> {
    /// A new site may take the name of any revoked site.
    Add,
    /// An imported site shares no name with a site of another customer, even a revoked one.
    Import,
    /// The same rule as for `Import`, for the existing site that has this folded name now.
    Change(&'a str),
}

/// A site of the same customer.
#[derive(sqlx::FromRow)]
struct SiblingRow {
    name: String,
    short_name: Option<String>,
    revoked_at_ms: Option<i64>,
}

/// `name (customer)`, truncated to the length limit. From the second attempt on, it includes the attempt's number.
fn qualified(name: &str, customer: &str, attempt: usize) -> String {
    let cut = |text: &str, chars: usize| text.chars().take(chars).collect::<String>().trim_end().to_owned();
    let number = if attempt > 1 { format!(" {attempt}") } else { String::new() };
    let name = cut(name, MAX_NAME_CHARS * 2 / 3);
    format!("{name} ({}{number})", cut(customer, MAX_NAME_CHARS - name.chars().count() - number.len() - 3))
}

/// Finds the name under which a customer can have a site. The caller holds the lock on accounts.
pub(super) async fn choose_name(
    db: &mut AnyConnection,
    name: &str,
    customer_key: CustomerKey,
    customer: &str,
    purpose: NamePurpose<'_>,
) -> Result<SiteName, ActionError> {
    let folded = fold_case(name);
    let own = match purpose {
        NamePurpose::Change(own) => own,
        NamePurpose::Add | NamePurpose::Import => "",
    };

    let siblings = sqlx::query_as(
        "SELECT name, short_name, revoked_at_ms FROM sites
         WHERE customer = $1 AND folded <> $2 AND (folded = $3 OR short_name IS NOT NULL) ORDER BY key DESC",
    );
    let siblings: Vec<SiblingRow> =
        siblings.bind(customer_key).bind(own).bind(&folded).fetch_all(&mut *db).await?;
    let namesake = siblings.into_iter().find(|sibling| {
        fold_case(&sibling.name) == folded
            || sibling.short_name.as_deref().is_some_and(|short| fold_case(short) == folded)
    });

    let mut candidate = SiteName { full: name.to_owned(), short: None };
    if let Some(namesake) = namesake {
        // A rename is refused even if the namesake is revoked, because listings would join the two sites.
        if namesake.revoked_at_ms.is_none() || !own.is_empty() {
            return Err(ActionError::conflict(name_taken(&namesake.name)).in_field("name"));
        }
        if namesake.short_name.is_some() {
            candidate = SiteName { full: namesake.name, short: namesake.short_name };
        }
    }

    for attempt in 0..MAX_ATTEMPTS {
        if attempt > 0 {
            candidate = SiteName { full: qualified(name, customer, attempt), short: Some(name.to_owned()) };
        }

        let others = sqlx::query_scalar(
            "SELECT count(*) FROM sites WHERE folded = $1 AND folded <> $2 AND (revoked_at_ms IS NULL OR $3 = 0)",
        );
        let may_reuse = attempt == 0 && matches!(purpose, NamePurpose::Add);
        let others: i64 = others
            .bind(fold_case(&candidate.full))
            .bind(own)
            .bind(i64::from(may_reuse))
            .fetch_one(&mut *db)
            .await?;
        if others == 0 {
            return Ok(candidate);
        }
    }
    Err(ActionError::conflict(name_taken(name)).in_field("name"))
}
