//! Parsing of a row's contact, email and phone cells. A value that cannot be used is left out, and the row stays. No I/O.

use crate::sheet::{SheetColumn, SheetRow};
use crate::store::details::{AccountDetails, ContactPerson};

/// A contact as it would be stored; `None` if it is empty or not valid.
fn checked(contact: ContactPerson) -> Option<ContactPerson> {
    AccountDetails { contacts: vec![contact], ..AccountDetails::default() }.checked().ok()?.contacts.pop()
}

fn checked_email(text: &str) -> Option<String> {
    checked(ContactPerson { email: Some(text.to_owned()), ..ContactPerson::default() })?.email
}

/// Returns the addresses in an email cell, and whether every part of the cell gave one.
fn emails(cell: &str) -> (Vec<String>, bool) {
    if let Some(only) = checked_email(cell) {
        return (vec![only], true);
    }

    let address = |word: &str| {
        let word = word.trim_matches(['(', ')', '"', '\'', '.']).trim_start_matches("mailto:");
        checked_email(word).filter(|email| email.rsplit('@').next().is_some_and(|host| host.contains('.')))
    };

    let mut found = Vec::new();
    let mut is_complete = true;
    for part in cell.split([';', ',', '/', '|', '\n']).filter(|part| !part.trim().is_empty()) {
        // The text before `<` is a name.
        let part = match part.split_once('<') {
            Some((name, rest)) if !name.contains('@') => rest,
            _ => part,
        };
        let words: Vec<&str> = part
            .split(|c: char| c.is_whitespace() || c == '<' || c == '>')
            .filter(|word| !word.is_empty())
            .collect();

        // The second word of `ann lee@example.com` may be somebody else's address.
        if !words.first().is_some_and(|word| word.contains('@')) {
            is_complete = false;
            continue;
        }

        for word in words.into_iter().filter(|word| word.contains('@')) {
            let email = address(word);
            is_complete &= email.is_some();
            found.extend(email);
        }
    }
    (found, is_complete)
}

/// Returns a row's contacts, and whether they include everything in its cells. Each address after the first becomes a
/// contact without a name.
pub(super) fn contacts_of(row: &SheetRow) -> (Vec<ContactPerson>, bool) {
    let cells =
        [SheetColumn::Contact, SheetColumn::Email, SheetColumn::Phone].map(|column| row.value(column));
    let is_readable = cells.iter().all(Result::is_ok);
    let [name_cell, email_cell, phone_cell] = cells.map(|cell| cell.ok().flatten());

    let name = name_cell.and_then(|text| {
        checked(ContactPerson { name: Some(text.to_owned()), ..ContactPerson::default() })?.name
    });
    let phone = phone_cell.filter(|text| text.contains(char::is_numeric)).and_then(|text| {
        checked(ContactPerson { phone: Some(text.to_owned()), ..ContactPerson::default() })?.phone
    });
    let (addresses, has_all_addresses) = email_cell.map_or((Vec::new(), true), emails);
    let is_complete = is_readable
        && has_all_addresses
        && name.is_some() == name_cell.is_some()
        && phone.is_some() == phone_cell.is_some();

    let mut addresses = addresses.into_iter();
    let mut contacts = vec![ContactPerson { name, email: addresses.next(), phone }];
    contacts.extend(addresses.map(|email| ContactPerson { email: Some(email), ..ContactPerson::default() }));
    contacts.retain(|contact| *contact != ContactPerson::default());
    (contacts, is_complete)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imported_email_cell_yields_only_unambiguous_addresses() {
        for (cell, wanted, is_complete) in [
            ("a@x.example; b@x.example;", "a@x.example b@x.example", true),
            ("a@x.example / b@x.example", "a@x.example b@x.example", true),
            ("a@x.example und b@x.example (IT)", "a@x.example b@x.example", true),
            ("Ann Lee <a@x.example>\nmailto:b@x.example", "a@x.example b@x.example", true),
            ("a@x.example, b@", "a@x.example", false),
            ("keine", "", false),
            ("ann lee@x.example", "", false),
            ("a@x,example", "", false),
        ] {
            let (found, complete) = emails(cell);
            assert_eq!((found.join(" ").as_str(), complete), (wanted, is_complete), "{cell}");
        }
    }
}
