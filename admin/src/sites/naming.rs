//! Site names. A name is unique within its customer. Commands and routes name a site without its customer, so a name that
//! another customer has already gets the customer added: `Head office (Acme)`.

use sqlx::AnyConnection;

use crate::database::fold_case;
use crate::model::ActionError;
use crate::sites::name_taken;
use crate::store::customers::MAX_NAME_CHARS;

/// Full names that are tried. Further ones are needed only where long names are cut to the same.
const MAX_ATTEMPTS: usize = 1_000;

/// The columns `name` and `short_name`.
pub(super) struct SiteName {
    pub(super) full: String,
    pub(super) short: Option<String>,
}

/// What a site is named for.
#[derive(Clone, Copy)]
pub(super) enum NamePurpose<'a> {
    /// It may take the name of any revoked site.
    Add,
    /// It shares no name with a site of another customer, also if that is revoked.
    Import,
    /// The same for the site that has this folded name now.
    Change(&'a str),
}

fn qualified(name: &str, customer: &str, attempt: usize) -> String {
    let cut = |text: &str, chars: usize| text.chars().take(chars).collect::<String>().trim_end().to_owned();
    let number = if attempt > 1 { format!(" {attempt}") } else { String::new() };
    let name = cut(name, MAX_NAME_CHARS * 2 / 3);
    format!("{name} ({}{number})", cut(customer, MAX_NAME_CHARS - name.chars().count() - number.len() - 3))
}

/// The name under which a customer, given by key and name, can have a site. The caller holds the lock on accounts.
pub(super) async fn choose_name(
    db: &mut AnyConnection,
    name: &str,
    (key, customer): (i64, &str),
    purpose: NamePurpose<'_>,
) -> Result<SiteName, ActionError> {
    let (folded, own) = (fold_case(name), if let NamePurpose::Change(own) = purpose { own } else { "" });
    let siblings = sqlx::query_as(
        "SELECT name, short_name, revoked_at_ms FROM sites
         WHERE customer = $1 AND folded <> $2 AND (folded = $3 OR short_name IS NOT NULL) ORDER BY key DESC",
    );
    let siblings: Vec<(String, Option<String>, Option<i64>)> =
        siblings.bind(key).bind(own).bind(&folded).fetch_all(&mut *db).await?;
    let mut first = SiteName { full: name.to_owned(), short: None };
    match siblings.into_iter().find(|it| {
        fold_case(&it.0) == folded || it.1.as_deref().is_some_and(|short| fold_case(short) == folded)
    }) {
        // Listings would join a renamed site with a revoked one.
        Some((full, _, revoked)) if revoked.is_none() || !own.is_empty() => {
            return Err(ActionError::Conflict(name_taken(&full)));
        }
        Some((full, short @ Some(_), _)) => first = SiteName { full, short },
        _ => {}
    }
    for attempt in 0..MAX_ATTEMPTS {
        if attempt > 0 {
            first = SiteName { full: qualified(name, customer, attempt), short: Some(name.to_owned()) };
        }
        let others = sqlx::query_scalar(
            "SELECT count(*) FROM sites WHERE folded = $1 AND folded <> $2 AND (revoked_at_ms IS NULL OR $3 = 0)",
        );
        let may_reuse = attempt == 0 && matches!(purpose, NamePurpose::Add);
        let others: i64 = others
            .bind(fold_case(&first.full))
            .bind(own)
            .bind(i64::from(may_reuse))
            .fetch_one(&mut *db)
            .await?;
        if others == 0 {
            return Ok(first);
        }
    }
    Err(ActionError::Conflict(name_taken(name)))
}
