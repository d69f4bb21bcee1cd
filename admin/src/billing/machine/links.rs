//! Links from a machine to its predecessor: one that it replaced on a day, or that was merged into it.
//!
//! Price plans and cost centres are looked up through them, and never copied. So they end with a loan, and with a merge that is undone.

use std::collections::BTreeMap;

use jiff::civil::Date;
use sqlx::AnyConnection;

use crate::model::{CustomerKey, SiteKey};

/// The most machines that one lookup visits.
const MAX_CHAIN: usize = 64;

#[derive(Debug)]
struct MachineLink {
    key: i64,
    predecessor: String,
    /// `None` for a merge.
    first_day: Option<Date>,
}

/// A machine whose plans and cost centre another one may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkedMachine<'a> {
    pub(crate) id: &'a str,
    /// The day on which it replaced the next machine in the chain.
    pub(crate) linked_since: Option<Date>,
}

/// The links of one customer's machines.
#[derive(Debug, Default)]
pub(crate) struct MachineLinks(BTreeMap<String, Vec<MachineLink>>);

impl MachineLinks {
    pub(crate) async fn load(db: &mut AnyConnection, customer: CustomerKey) -> Result<Self, sqlx::Error> {
        let rows = sqlx::query_as::<_, (i64, String, String, Option<String>)>(
            "SELECT key, machine, predecessor, first_day FROM machine_links WHERE customer = $1",
        );

        let mut links = MachineLinks::default();
        for (key, machine, predecessor, first_day) in rows.bind(customer).fetch_all(db).await? {
            let first_day = first_day.map(|day| day.parse()).transpose();
            let first_day = first_day.map_err(|error: jiff::Error| sqlx::Error::Decode(error.into()))?;
            links.0.entry(machine).or_default().push(MachineLink { key, predecessor, first_day });
        }
        Ok(links)
    }

    /// Adds a replacement that is not stored, to find out what it would change.
    pub(crate) fn assume_replacement(&mut self, machine: &str, predecessor: &str, day: Date) {
        let link =
            MachineLink { key: i64::MAX - 1, predecessor: predecessor.to_owned(), first_day: Some(day) };
        self.0.entry(machine.to_owned()).or_default().push(link);
    }

    /// Each replacement as its day, the new machine and the old one, the earliest first.
    pub(crate) fn replacements(&self) -> Vec<(Date, &str, &str)> {
        let mut all = Vec::new();
        for (machine, links) in &self.0 {
            for link in links.iter().filter(|link| !link.predecessor.is_empty()) {
                all.extend(link.first_day.map(|day| (day, machine.as_str(), link.predecessor.as_str())));
            }
        }
        all.sort_unstable();
        all
    }

    /// A machine and its predecessors on a day, the nearest first. Only those links of a predecessor count that it had when it was
    /// replaced.
    pub(crate) fn chain<'a>(&'a self, mut machine: &'a str, day: Date) -> Vec<LinkedMachine<'a>> {
        let mut chain = Vec::new();
        // Replacements are ordered by their day, and then by their key.
        let mut before = (day, i64::MAX);

        while chain.len() < MAX_CHAIN {
            let merged = self.merged(machine);
            let links = merged.iter().flat_map(|id| self.0.get(*id)).flatten();
            let replacements =
                links.filter_map(|link| Some(((link.first_day?, link.key), &*link.predecessor)));
            let latest = replacements.filter(|(order, _)| *order < before).max();

            let linked_since = latest.map(|((day, _), _)| day);
            chain.extend(merged.into_iter().map(|id| LinkedMachine { id, linked_since }));

            // An empty predecessor marks a return: see `link_return`.
            let Some((order, predecessor)) = latest.filter(|(_, predecessor)| !predecessor.is_empty()) else {
                break;
            };
            machine = predecessor;
            before = order;
        }
        chain
    }

    /// A machine and all that were merged into it.
    fn merged<'a>(&'a self, machine: &'a str) -> Vec<&'a str> {
        let mut all = vec![machine];
        for n in 0..MAX_CHAIN {
            let Some(id) = all.get(n) else { break };
            for link in self.0.get(*id).into_iter().flatten().filter(|link| link.first_day.is_none()) {
                if !all.contains(&&*link.predecessor) {
                    all.push(&link.predecessor);
                }
            }
        }
        all
    }
}

/// Records that the new device's machine replaces the old device's from a day on.
pub(crate) async fn link_replacement(
    db: &mut AnyConnection,
    customer: CustomerKey,
    old_site: SiteKey,
    old_device: &str,
    new_site: SiteKey,
    new_device: &str,
    day: Date,
) -> Result<(), sqlx::Error> {
    let insert = sqlx::query(
        "INSERT INTO machine_links (customer, machine, predecessor, first_day)
         SELECT $5, n.machine, o.machine, $6 FROM machine_sources n, machine_sources o
         WHERE n.site = $1 AND n.device = $2 AND o.site = $3 AND o.device = $4",
    );
    let insert = insert.bind(new_site).bind(new_device).bind(old_site).bind(old_device);

    insert.bind(customer).bind(day.to_string()).execute(db).await.map(drop)
}

/// Records that a replaced machine returns on a day. From then on it inherits no other machine's plan or cost centre.
pub(crate) async fn link_return(
    db: &mut AnyConnection,
    customer: CustomerKey,
    site: SiteKey,
    device: &str,
    day: Date,
) -> Result<(), sqlx::Error> {
    let insert = sqlx::query(
        "INSERT INTO machine_links (customer, machine, predecessor, first_day)
         SELECT $3, m.machine, '', $4 FROM machine_sources m WHERE m.site = $1 AND m.device = $2 AND EXISTS
             (SELECT 1 FROM machine_links l WHERE l.customer = $3 AND l.predecessor = m.machine AND l.first_day < $4
                  AND l.key > (SELECT max(o.key) FROM machine_links o WHERE o.customer = $3 AND o.machine = m.machine))",
    );

    insert.bind(site).bind(device).bind(customer).bind(day.to_string()).execute(db).await.map(drop)
}

/// Records that the source `dropped` is merged into the source `kept`, because a merge removed the device `gone`.
pub(crate) async fn link_merge(
    db: &mut AnyConnection,
    customer: CustomerKey,
    dropped: i64,
    kept: i64,
    gone: &str,
) -> Result<(), sqlx::Error> {
    let insert = sqlx::query(
        "INSERT INTO machine_links (customer, machine, predecessor, site, device)
         SELECT $3, n.machine, o.machine, n.site, $4 FROM machine_sources n, machine_sources o WHERE n.key = $1 AND o.key = $2",
    );

    insert.bind(kept).bind(dropped).bind(customer).bind(gone).execute(db).await.map(drop)
}

/// Deletes the links of the merge that removed a device. Returns their customers and machines.
pub(crate) async fn unlink_merge(
    db: &mut AnyConnection,
    site: SiteKey,
    device: &str,
) -> Result<Vec<(CustomerKey, String)>, sqlx::Error> {
    let delete = sqlx::query_as(
        "DELETE FROM machine_links WHERE site = $1 AND device = $2 RETURNING customer, machine",
    );

    delete.bind(site).bind(device).fetch_all(db).await
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::*;

    #[test]
    fn loan_machine_links_only_to_the_machine_it_replaces_on_that_day() {
        let mut links = MachineLinks::default();
        let swaps = [("loan", "small", 5), ("small", "loan", 10), ("loan", "large", 15), ("loan", "", 25)];
        for (key, (machine, predecessor, day)) in (1..).zip(swaps) {
            let link =
                MachineLink { key, predecessor: predecessor.to_owned(), first_day: Some(date(2027, 1, day)) };
            links.0.entry(machine.to_owned()).or_default().push(link);
        }
        let chain = |machine, day| {
            Vec::from_iter(links.chain(machine, date(2027, 1, day)).iter().map(|linked| linked.id)).join(" ")
        };

        assert_eq!(
            [4, 5, 15, 25].map(|day| chain("loan", day)),
            ["loan", "loan small", "loan large", "loan"]
        );
        assert_eq!(chain("small", 20), "small loan small");
    }
}
