//! Tests of the limits on the record of monthly mails.

use quire_proto::store::MonthlyMailResult;

use super::*;
use crate::alert::monthly_mail;
use crate::version::VERSION_17;

fn sent_to(number: u32, month: u32) -> Kind {
    Kind::MonthlyMail(MonthlyMailResult {
        mailbox: format!("{number}@x"),
        month,
        ..MonthlyMailResult::default()
    })
}

#[test]
fn monthly_mail_is_not_recorded_before_version_18() {
    let mut state = StateFixture::of_three(VERSION_17);
    state.apply_rejected(sent_to(0, 202_612));
    assert_eq!(monthly_mail::results(&state.tables).unwrap(), []);
}

#[test]
fn full_record_forgets_the_mailbox_with_the_oldest_mail_only_for_a_new_one() {
    let mut state = StateFixture::new();
    (0..64).for_each(|number| state.apply_ok(sent_to(number, 202_612)));
    let mut oldest_after = |command| {
        state.apply_ok(command);
        let mut results = monthly_mail::results(&state.tables).unwrap();
        assert_eq!(results.len(), 64);
        results.remove(0).mailbox
    };

    assert_eq!(oldest_after(sent_to(5, 202_701)), "0@x");
    assert_eq!(oldest_after(sent_to(64, 202_701)), "1@x");
}
