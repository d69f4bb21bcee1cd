//! Tests of the approvals of request lists, and of the bar on failed web logins.

use quire_proto::store::change_approvals::What;
use quire_proto::store::command::Kind;
use quire_proto::store::{ChangeApprovals, LoginAttempt, LoginProgress, StoredRequestList};

use super::StateFixture;
use crate::profile::{approvals, login_attempts};

fn attempt(id: u64, address: &str, serial: &str, password: &'static str) -> LoginAttempt {
    LoginAttempt {
        id,
        address: address.into(),
        serial: serial.into(),
        login_tag: password.into(),
        ..LoginAttempt::default()
    }
}

fn ended(begun: &LoginAttempt, progress: LoginProgress) -> Kind {
    Kind::LoginAttempt(LoginAttempt { progress: progress.into(), ..begun.clone() })
}

fn change(what: What) -> Kind {
    Kind::ChangeApprovals(ChangeApprovals { by: "ann".into(), what: Some(what) })
}

#[test]
fn login_without_a_harmless_result_bars_its_password_at_that_printer_until_a_retry() {
    use LoginProgress::{Accepted, Begun, Busy, NotSent, Refused, Unclear};

    for (progress, is_barred) in
        [(Begun, true), (Refused, true), (Unclear, true), (Accepted, false), (Busy, false), (NotSent, false)]
    {
        let mut state = StateFixture::new();
        let first = attempt(1, "10.0.0.5", "S1", "old");
        state.apply_ok(ended(&first, Begun));
        state.apply_ok(ended(&first, progress));

        if is_barred {
            let moved = attempt(2, "10.0.0.6", "S1", "old");
            let unnamed = attempt(2, "10.0.0.5", "", "old");
            let after_rotation = LoginAttempt { key_id: "k2".into(), ..attempt(2, "10.0.0.5", "S1", "x") };
            for again in [moved, unnamed, after_rotation] {
                assert!(state.apply_rejected(ended(&again, Begun)).contains("quire approvals retry"));
            }
            state.apply_ok(ended(&attempt(3, "10.0.0.50", "S10", "old"), Begun));
            state.apply_ok(change(What::Retry("10.0.0.5".into())));
        }

        let second = attempt(4, "10.0.0.5", "S1", "old");
        state.apply_ok(ended(&second, Begun));
        state.apply_ok(ended(&first, Accepted));
        state.apply_rejected(ended(&attempt(5, "10.0.0.5", "S1", "old"), Begun));
    }
}

#[test]
fn refusal_is_listed_until_another_password_works_and_a_guest_does_not_clear_it() {
    let mut state = StateFixture::new();
    let mut log_in = |id, password, progress| {
        let begun = attempt(id, "10.0.0.5", "S1", password);
        state.apply_ok(ended(&begun, LoginProgress::Begun));
        state.apply_ok(ended(&begun, progress));
        login_attempts::failed(&state.tables, 0).unwrap().len()
    };

    assert_eq!(log_in(1, "old", LoginProgress::Refused), 1);
    assert_eq!(log_in(2, "", LoginProgress::Accepted), 1);
    assert_eq!(log_in(3, "typo", LoginProgress::Refused), 2);
    assert_eq!(log_in(4, "new", LoginProgress::Accepted), 0);
}

#[test]
fn wanted_list_cannot_approve_itself_or_push_out_an_approved_one() {
    let mut state = StateFixture::new();
    let list = |n: u32| StoredRequestList {
        lines: vec![format!("allow: GET /{n}")],
        approved_by: "the dealer".into(),
        ..StoredRequestList::default()
    };
    state.apply_ok(change(What::Approve(list(0))));
    (0..30).for_each(|n| state.apply_ok(change(What::Wanted(list(n)))));

    let lists = approvals::lists(&state.tables).unwrap();
    let approved: Vec<&StoredRequestList> =
        lists.iter().filter(|list| approvals::is_approved(list)).collect();
    assert_eq!((lists.len(), approved.len()), (21, 1));
    assert_eq!((&approved[0].lines, approved[0].approved_by.as_str()), (&list(0).lines, "ann"));
}

#[test]
fn approvals_and_attempts_wait_for_cluster_version_18() {
    let mut state = StateFixture::of_three(17);
    state.apply_rejected(change(What::Open("d1".into())));
    state.apply_rejected(Kind::LoginAttempt(attempt(1, "10.0.0.5", "S1", "old")));
}
