//! Upgrade of the lookup keys of site names. Release 0.1.0 stored them in the Unicode normal form that was typed, and
//! SQL cannot normalise.

use std::collections::BTreeSet;

use crate::database::{AdminStoreError, fold_case};
use crate::store::AdminStore;

impl AdminStore {
    /// Converts every site's `folded` name to the form that lookups use. Sites whose names differ only in their normal
    /// form stay distinct: a number is appended to one name.
    pub(in crate::store) async fn refold_site_names(&self) -> Result<(), AdminStoreError> {
        let query = sqlx::query_scalar("SELECT DISTINCT folded FROM sites");
        let mut keys: BTreeSet<String> = query.fetch_all(&self.read).await?.into_iter().collect();
        let outdated: Vec<String> = keys.iter().filter(|key| fold_case(key) != **key).cloned().collect();

        for old in outdated {
            let folded = fold_case(&old);
            let mut suffixes =
                std::iter::once(String::new()).chain((2..=keys.len()).map(|n| format!(" ({n})")));
            let Some(suffix) = suffixes.find(|suffix| keys.insert(format!("{folded}{suffix}"))) else {
                continue;
            };
            if !suffix.is_empty() {
                tracing::warn!(
                    site = %folded,
                    %suffix,
                    "two sites have this name in different Unicode forms: one gets a suffix to tell them \
                     apart, and both keep their data"
                );
            }

            let update = sqlx::query("UPDATE sites SET folded = $1, name = name || $2 WHERE folded = $3");
            self.execute(update.bind(format!("{folded}{suffix}")).bind(suffix).bind(old)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quire_proto::id::Millis;

    use super::*;
    use crate::model::SiteKey;
    use crate::sites::add_site;

    #[tokio::test]
    async fn site_name_stored_in_another_normal_form_is_found_after_reopening() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        for (typed, stored) in [("a", "A\u{30a}rhus"), ("b", "Mu\u{308}ller"), ("c", "Müller")] {
            add_site(&store, typed, Millis(1)).await.unwrap();
            let rename = sqlx::query("UPDATE sites SET name = $1, folded = $2 WHERE name = $3");
            store.execute(rename.bind(stored).bind(stored.to_lowercase()).bind(typed)).await.unwrap();
        }
        store.close().await;

        let store = AdminStore::open(dir.path(), None).await.unwrap();
        for (name, key) in [("århus", 1), ("A\u{30a}rhus", 1), ("Müller (2)", 2), ("Mu\u{308}ller", 3)] {
            assert_eq!(store.site_key(name).await.unwrap(), Some(SiteKey(key)), "{name}");
        }
    }
}
