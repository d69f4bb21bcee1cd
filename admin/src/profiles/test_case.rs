//! A tried profile as a test for Quire's repository: an archive with one folder for `node/device/cases/`.

use std::collections::HashMap;
use std::io::{Cursor, Write as _};

use quire_coordinator::privacy::MASK_PLACEHOLDER;
use quire_proto::upstream::{ProfileTry, TriedValue};
use serde_json::{Map, Value, json};
use zip::write::SimpleFileOptions;

use crate::profiles::objects;

/// A profile that has run without an error, and the recording of its printer.
pub struct ProfileTestCase<'a> {
    pub source: &'a str,
    pub tried: &'a ProfileTry,
    pub snmprec: &'a str,
}

impl ProfileTestCase<'_> {
    /// The name of the folder.
    pub fn name(&self) -> String {
        let name = quire_web::file_stem(&[&self.tried.profile]).to_lowercase();
        if name.is_empty() { "printer".to_owned() } else { name }
    }

    /// The zip file.
    pub fn archive(&self) -> zip::result::ZipResult<Vec<u8>> {
        let case = format!("{:#}\n", self.case_json());
        let mut archive = zip::ZipWriter::new(Cursor::new(Vec::new()));
        for (file, text) in
            [("profile.rhai", self.source), ("device.snmprec", self.snmprec), ("case.json", &case)]
        {
            archive.start_file(format!("{}/{file}", self.name()), SimpleFileOptions::default())?;
            archive.write_all(text.as_bytes())?;
        }

        Ok(archive.finish()?.into_inner())
    }

    /// It expects every counter that the case can give, and nothing that tells one printer from another.
    fn case_json(&self) -> Value {
        let objects = objects::parse(self.snmprec);
        let numbers: HashMap<&str, u64> =
            objects.iter().filter_map(|object| Some((object.oid.as_str(), object.number?))).collect();

        // The case has no pages, unless its author must add them for the profile's sake. The requests do not tell, because
        // they include those of other profiles.
        let needs_pages = !self.tried.pages.is_empty();
        let is_in_case = |value: &&TriedValue| needs_pages || !value.source.contains('/');

        let mut expect = Map::new();
        let known = self.tried.values.iter().filter(|value| !value.value.is_empty()).filter(is_in_case);
        for value in known.filter(|value| !value.value.contains(MASK_PLACEHOLDER)) {
            let field = value.field.as_str();
            if ["vendor", "model", "counters.unit"].contains(&field) {
                expect.insert(field.to_owned(), json!(value.value));
            } else if field.starts_with("counters.") {
                expect.insert(field.to_owned(), json!(recorded_count(value, &numbers)));
            } else if let Some(name) = field.strip_prefix("extra_counters.") {
                expect.insert(
                    format!("extra_counters[name={name}].value"),
                    json!(recorded_count(value, &numbers)),
                );
            }
        }

        let model = expect.get("model").and_then(Value::as_str).unwrap_or("A printer");
        json!({"what": format!("{model}, recorded through the Web Admin."), "expect": expect})
    }
}

/// A counter's value at the time of the recording. The printer may have printed between that and the try, so a value that is a
/// sum or a difference of objects is taken from the recording.
fn recorded_count(value: &TriedValue, numbers: &HashMap<&str, u64>) -> Option<u64> {
    let tried: u64 = value.value.parse().ok()?;
    let sum = |oids: &str| -> Option<u64> {
        let mut oids = oids.split(['+', '-']).filter(|oid| !oid.is_empty());
        oids.try_fold(0_u64, |sum, oid| sum.checked_add(*numbers.get(oid)?))
    };

    let (added, subtracted) = value.source.split_once('-').unwrap_or((value.source.as_str(), ""));
    let recorded =
        sum(added).zip(sum(subtracted)).and_then(|(added, subtracted)| added.checked_sub(subtracted));
    // A profile's code can compute anything from its source. A value that is far off is such a result.
    Some(recorded.filter(|recorded| objects::is_near(*recorded, tried)).unwrap_or(tried))
}

#[cfg(test)]
mod tests {
    use std::io::read_to_string;

    use quire_proto::upstream::TriedRequest;

    use super::*;

    #[test]
    fn test_case_expects_the_recorded_counters_and_nothing_that_identifies_the_printer() {
        let values = [
            ("model", "Acme C1", ""),
            ("serial", "AC123", "1.3.5"),
            ("counters.total", "10010", "1.3.1+1.3.2"),
            ("counters.mono", "7010", "1.3.1+1.3.2-1.3.2"),
            ("counters.scans", "6000", "1.3.2"),
            ("counters.faxes", "", ""),
            ("counters.copies", "9", "/usage.html"),
            ("extra_counters.contract_1", "5", "1.3.9"),
        ];
        let values = values.map(|(field, value, source)| TriedValue {
            field: field.to_owned(),
            value: value.to_owned(),
            source: source.to_owned(),
            ..TriedValue::default()
        });
        let of_page_reader = TriedRequest { method: "GET".to_owned(), ..TriedRequest::default() };
        let tried = ProfileTry {
            profile: "../acme-c1".to_owned(),
            values: values.into(),
            requests: vec![of_page_reader],
            ..ProfileTry::default()
        };
        let case =
            ProfileTestCase { source: "//! name", tried: &tried, snmprec: "1.3.1|65|7000\n1.3.2|65|3000\n" };

        let mut archive = zip::ZipArchive::new(Cursor::new(case.archive().unwrap())).unwrap();
        let mut file = |name: &str| read_to_string(archive.by_name(name).unwrap()).unwrap();

        assert_eq!(
            [file("acme-c1/profile.rhai"), file("acme-c1/device.snmprec")],
            [case.source, case.snmprec]
        );
        assert_eq!(
            serde_json::from_str::<Value>(&file("acme-c1/case.json")).unwrap()["expect"],
            json!({
                "model": "Acme C1",
                "counters.total": 10_000,
                "counters.mono": 7_000,
                "counters.scans": 6_000,
                "extra_counters[name=contract_1].value": 5,
            })
        );
    }
}
