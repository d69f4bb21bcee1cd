//! The judgement whether a printer has accepted a login.
//!
//! Invariant: only positive evidence accepts. A refusal that is taken for a success would be repeated at every read, until
//! the printer locks the account.

/// Words that only a refusal has. They outweigh all others.
const WRONG: [&str; 15] = [
    "wrong",
    "incorrect",
    "invalid",
    "not correct",
    "not valid",
    "not match",
    "mismatch",
    "bad password",
    "locked",
    "attempts",
    "falsch",
    "ungültig",
    "gesperrt",
    "erron",
    "non valid",
];
/// Words that a busy printer has, too.
const FAILED: [&str; 9] =
    ["fail", "denied", "refused", "rejected", "unauthori", "unable", "cannot", "try again", "fehlgeschlagen"];
/// Phrases that outweigh a logout button or a menu, which the page of a refusal may have, too.
const REFUSALS: [&str; 9] = [
    "login failed",
    "logon failed",
    "authentication failed",
    "authentication has failed",
    "anmeldung fehlgeschlagen",
    "wrong password",
    "incorrect password",
    "invalid password",
    "password is incorrect",
];
const BUSY: [&str; 17] = [
    "busy",
    "too many users",
    "too many sessions",
    "another user",
    "other user",
    "another admin",
    "another session",
    "someone else",
    "already logged",
    "already signed",
    "currently logged",
    "session limit",
    "maximum number of users",
    "maximum number of sessions",
    "maximum number of connections",
    "anderer benutzer",
    "bereits angemeldet",
];

/// A longer page is more than a message, and may have any of these words.
const MAX_MESSAGE_CHARS: usize = 300;
/// A page with fewer links and buttons has no menu.
const MIN_MENU_CONTROLS: usize = 3;

/// What the printer showed after the login request.
#[derive(Clone, Debug, Default)]
pub(super) struct LoginEvidence {
    pub(super) status: u16,
    /// The lines and dialogs that the login page did not have.
    pub(super) new_text: String,
    /// The response to a script's login request, if it is short.
    pub(super) reply: String,
    pub(super) has_password_field: bool,
    /// A logout control, or the element of `logged-in`, has appeared.
    pub(super) has_new_marker: bool,
    /// The header has `logged-in`.
    pub(super) needs_marker: bool,
    /// The printer has sent a new cookie or token.
    pub(super) has_new_session: bool,
    pub(super) controls: usize,
    /// The page to which the printer led was blocked.
    pub(super) is_cut_off: bool,
    /// Any request was blocked, such as that of a frame or a script.
    pub(super) has_blocked_request: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Accepted,
    /// The form is gone, and nothing more is known. The run goes on, and its counters decide.
    Probable,
    Refused,
    Busy,
    Unclear,
}

/// `busy_text` is the header's `login-busy`.
pub(super) fn judge(evidence: &LoginEvidence, busy_text: Option<&str>) -> Verdict {
    let has_form = evidence.has_password_field;
    let is_message = evidence.new_text.chars().count() <= MAX_MESSAGE_CHARS;
    let is_error = evidence.status >= 400;
    let said = match (has_form || is_error, is_message) {
        (true, _) => format!("{} {}", evidence.new_text, evidence.reply).to_lowercase(),
        (false, true) => evidence.new_text.to_lowercase(),
        (false, false) => String::new(),
    };
    let says = |words: &[&str]| words.iter().any(|word| said.contains(word));

    // A first page may offer to change the password, and count failed attempts. The header's `logged-in` settles that.
    let is_about_password = has_form || !evidence.needs_marker && says(&["passw"]);
    let is_contradicted = says(&REFUSALS) || says(&WRONG) && is_about_password;
    if evidence.has_new_marker && !is_error && !is_contradicted {
        return Verdict::Accepted;
    }

    // A printer may call itself locked while another user is logged in.
    let own_busy = busy_text.map(str::to_lowercase).filter(|text| said.contains(text.as_str()));
    let is_locked_by_user = own_busy.as_ref().is_some_and(|text| text.contains("locked"));
    let is_excused = |word: &str| is_locked_by_user && word == "locked";
    if WRONG.into_iter().any(|word| said.contains(word) && !is_excused(word)) {
        return Verdict::Refused;
    }

    // The first page after a login may say that the printer is busy with a job.
    let has_menu =
        !has_form && !is_error && evidence.has_new_session && evidence.controls >= MIN_MENU_CONTROLS;
    let may_be_busy = if says(&FAILED) { !says(&["passw"]) } else { !has_menu };
    let says_busy = own_busy.is_some() || may_be_busy && names_busy(&said);

    let whole_text = evidence.new_text.to_lowercase();
    let names_refusal = REFUSALS.iter().any(|phrase| whole_text.contains(phrase));
    match evidence.status {
        _ if says_busy => Verdict::Busy,
        409 | 503 => Verdict::Busy,
        401 | 403 | 423 | 429 => Verdict::Refused,
        _ if is_error || evidence.is_cut_off => Verdict::Unclear,
        _ if says(&FAILED) => Verdict::Refused,
        _ if has_form && evidence.has_blocked_request => Verdict::Unclear,
        _ if has_form => Verdict::Refused,
        _ if evidence.needs_marker => Verdict::Unclear,
        _ if has_menu && !names_refusal => Verdict::Accepted,
        _ => Verdict::Probable,
    }
}

/// Whether a text in lower case says that the printer has no free session. "Login user name" does not say "in use".
fn names_busy(text: &str) -> bool {
    let text = text.replace("as another user", "");
    let is_in_use = text.match_indices("in use").any(|(at, found)| {
        !text[..at].ends_with(char::is_alphabetic)
            && !text[at + found.len()..].starts_with(char::is_alphabetic)
    });

    is_in_use || BUSY.iter().any(|word| text.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_positive_evidence_accepts_a_login_and_a_busy_printer_is_no_refusal() {
        let page =
            |text: &str| LoginEvidence { status: 200, new_text: text.into(), ..LoginEvidence::default() };
        let form = |text: &str| LoginEvidence { has_password_field: true, ..page(text) };
        let marked = |text: &str| LoginEvidence { has_new_marker: true, needs_marker: true, ..page(text) };
        let long_refusal = format!("Login failed. {}", "Help ".repeat(MAX_MESSAGE_CHARS));

        let cases = [
            (LoginEvidence { has_new_marker: true, ..form("Authentication failed") }, Verdict::Refused),
            (LoginEvidence { has_new_session: true, controls: 5, ..page(&long_refusal) }, Verdict::Probable),
            (marked("Change password. Failed attempts: 0"), Verdict::Accepted),
            (marked("Wrong password"), Verdict::Refused),
            (LoginEvidence { has_new_marker: true, ..page("Invalid paper size") }, Verdict::Accepted),
            (LoginEvidence { has_new_marker: true, ..form("Choose a new password") }, Verdict::Accepted),
            (LoginEvidence { has_new_marker: true, ..form("Wrong password") }, Verdict::Refused),
            (LoginEvidence { has_new_session: true, controls: 5, ..page("Status: busy") }, Verdict::Accepted),
            (LoginEvidence { has_new_marker: true, ..page("Wrong password") }, Verdict::Refused),
            (LoginEvidence { has_blocked_request: true, ..form("") }, Verdict::Unclear),
            (form("The maximum number of tries is reached"), Verdict::Refused),
            (
                LoginEvidence { has_new_session: true, controls: 1, ..page("Väärä salasana") },
                Verdict::Probable,
            ),
            (form(""), Verdict::Refused),
            (page("Login failed. Back"), Verdict::Refused),
            (form("Login failed: another user is logged in"), Verdict::Busy),
            (form("Wrong password, or another user is logged in"), Verdict::Refused),
            (form("The maximum number of attempts is reached"), Verdict::Refused),
            (form("Varattu"), Verdict::Busy),
            (form("The account is in use."), Verdict::Busy),
            (form("Authentication has failed. Check the login user name."), Verdict::Refused),
            (form("Access denied. Log in as another user"), Verdict::Refused),
            (form("Login failed. Check the password. Status: busy"), Verdict::Refused),
            (page("Logged in user: meter"), Verdict::Probable),
            (LoginEvidence { reply: r#"{"error":"BUSY"}"#.into(), ..form("") }, Verdict::Busy),
            (LoginEvidence { status: 500, ..page("") }, Verdict::Unclear),
            (LoginEvidence { is_cut_off: true, ..form("") }, Verdict::Unclear),
            (LoginEvidence { needs_marker: true, ..page("Status") }, Verdict::Unclear),
        ];
        for (evidence, expected) in cases {
            assert_eq!(judge(&evidence, Some("varattu")), expected, "{evidence:?}");
        }

        assert_eq!(judge(&form("Locked by the panel"), Some("locked by")), Verdict::Busy);
        assert_eq!(judge(&form("Wrong password. Locked by the panel"), Some("locked by")), Verdict::Refused);
    }
}
