//! The attempts to log in at printers' forms, which printers count towards a lockout.
//!
//! Invariant: a node commits an attempt before it types the password. The attempt's rows then bar that password at that
//! printer, until the node commits that it did no harm, or an operator allows another attempt. So a node that dies in
//! between leaves the password barred.
//!
//! An attempt has a row under the printer's address and one under its serial number, because either may change.

use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{LoginAttempt, LoginProgress};

use super::approvals::NEEDS_UPGRADE;
use crate::store::outcome::refuse;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};
use crate::version::VERSION_18;

/// The starts of the rows' keys in [`Table::Meta`].
const BY_ADDRESS: &str = "login-attempt/address/";
const BY_SERIAL: &str = "login-attempt/serial/";

/// Longer than any login takes.
const MAX_ATTEMPT_MS: u64 = 2 * 60 * 1_000;

pub const REMEDY: &str = "the site can correct [[http_login]], or allow one more attempt under Approvals in its \
                          console or with `quire approvals retry`";

/// The attempts that bar a password, without those that may still be under way.
pub fn failed(tables: &impl TableRead, now_ms: u64) -> Result<Vec<LoginAttempt>, TableError> {
    let mut attempts: Vec<LoginAttempt> = tables.all(Table::Meta, BY_ADDRESS.as_bytes())?;
    attempts.retain(|attempt| {
        attempt.progress() != LoginProgress::Begun || now_ms.saturating_sub(attempt.at_ms) > MAX_ATTEMPT_MS
    });
    Ok(attempts)
}

/// What became of an attempt that bars its password.
pub fn describe(attempt: &LoginAttempt) -> &'static str {
    match attempt.progress() {
        LoginProgress::Refused => "the printer refused the web login",
        LoginProgress::Begun => "a web login was begun, and its node has not reported the result",
        _ => "the printer did not show whether it accepted the web login",
    }
}

/// The error of a run that `attempt` bars.
pub fn refusal(attempt: &LoginAttempt) -> String {
    format!("{}, so it is not repeated: {REMEDY}", describe(attempt))
}

/// The earlier attempt that bars `new`. Tags under different keys cannot be compared, and count as equal.
pub fn barring(tables: &impl TableRead, new: &LoginAttempt) -> Result<Option<LoginAttempt>, TableError> {
    let is_same_login = |old: &LoginAttempt| old.login_tag == new.login_tag || old.key_id != new.key_id;
    Ok(at_printer(tables, new)?.into_iter().find(|old| old.id != new.id && is_same_login(old)))
}

pub(crate) fn apply(
    tables: &mut Overlay<'_>,
    at_ms: u64,
    attempt: &LoginAttempt,
) -> Result<Answer, TableError> {
    if rows::meta(tables)?.cluster_version < VERSION_18 {
        return Ok(refuse(NEEDS_UPGRADE));
    }

    let known = at_printer(tables, attempt)?;
    let is_known = known.iter().any(|old| old.id == attempt.id);
    match attempt.progress() {
        LoginProgress::Begun => match barring(tables, attempt)? {
            Some(old) => return Ok(refuse(refusal(&old))),
            None if is_known => {}
            None => put(tables, &LoginAttempt { at_ms, ..attempt.clone() }),
        },
        // A repeated result must not undo an operator's retry, or a later attempt.
        _ if !is_known => {}
        LoginProgress::Refused | LoginProgress::Unclear => {
            put(tables, &LoginAttempt { at_ms, ..attempt.clone() })
        }
        // The password was corrected, so the former ones no longer need the site's attention.
        LoginProgress::Accepted if !attempt.login_tag.is_empty() => {
            known.iter().for_each(|old| delete(tables, old))
        }
        LoginProgress::Accepted | LoginProgress::NotSent | LoginProgress::Busy => delete(tables, attempt),
    }
    Ok(Answer::Done(true))
}

/// Deletes the attempts at an address, or all if it is empty. Returns their number.
pub(super) fn forget(tables: &mut Overlay<'_>, address: &str) -> Result<usize, TableError> {
    let mut attempts: Vec<LoginAttempt> = tables.all(Table::Meta, BY_ADDRESS.as_bytes())?;
    attempts.retain(|attempt| address.is_empty() || attempt.address == address);

    attempts.iter().for_each(|attempt| delete(tables, attempt));
    Ok(attempts.len())
}

fn at_printer(tables: &impl TableRead, attempt: &LoginAttempt) -> Result<Vec<LoginAttempt>, TableError> {
    let mut found = Vec::new();
    for prefix in key_prefixes(attempt) {
        let attempts: Vec<LoginAttempt> = tables.all(Table::Meta, prefix.as_bytes())?;
        found.extend(attempts);
    }
    Ok(found)
}

fn key_prefixes(attempt: &LoginAttempt) -> Vec<String> {
    let mut prefixes = vec![format!("{BY_ADDRESS}{}\0{}\0", attempt.zone, attempt.address)];
    if !attempt.serial.is_empty() {
        prefixes.push(format!("{BY_SERIAL}{}\0", attempt.serial));
    }
    prefixes
}

fn put(tables: &mut Overlay<'_>, attempt: &LoginAttempt) {
    for prefix in key_prefixes(attempt) {
        tables.put(Table::Meta, &[prefix.as_bytes(), &attempt.login_tag[..]].concat(), attempt);
    }
}

fn delete(tables: &mut Overlay<'_>, attempt: &LoginAttempt) {
    for prefix in key_prefixes(attempt) {
        tables.delete(Table::Meta, &[prefix.as_bytes(), &attempt.login_tag[..]].concat());
    }
}
