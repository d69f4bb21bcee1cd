//! The dealer's brand as customers see it: its name and logo. Customers see neither the email addresses of its staff
//! nor its own names for sites.

use crate::database::AdminStoreError;
use crate::model::ActionError;
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::scope::CustomerScope;
use crate::store::sites::ShortSiteNames;

pub const MAX_LOGO_BYTES: usize = 256 << 10;

/// The heading of pages and mail for customers.
#[derive(Clone, Debug)]
pub struct DealerBrand {
    pub name: String,
    pub has_logo: bool,
    /// Loaded only for a customer's viewer.
    pub site_names: ShortSiteNames,
}

/// The media type of an image by its first bytes. SVG is not among them, because it can hold scripts.
pub fn logo_type(image: &[u8]) -> Option<&'static str> {
    match image {
        [0x89, b'P', b'N', b'G', ..] => Some("image/png"),
        [0xff, 0xd8, 0xff, ..] => Some("image/jpeg"),
        [b'R', b'I', b'F', b'F', _, _, _, _, b'W', b'E', b'B', b'P', ..] => Some("image/webp"),
        _ => None,
    }
}

impl AdminStore {
    pub async fn brand(&self) -> Result<DealerBrand, AdminStoreError> {
        let query = sqlx::query_as(
            "SELECT coalesce(company, 'Quire'), (SELECT count(*) FROM dealer_logo) FROM console",
        );
        let (name, logos): (String, i64) = query.fetch_one(&self.read).await?;
        Ok(DealerBrand { name, has_logo: logos > 0, site_names: ShortSiteNames::default() })
    }

    /// The author of an action as this handle may see it. A customer's viewer gets the dealer's name in place of an address.
    pub(crate) fn shown_author(&self, author: String) -> String {
        match &self.customer_view {
            Some(brand) if author.contains('@') => brand.name.clone(),
            _ => author,
        }
    }

    /// A site's name for the text of a page. Links, forms and files need the full name.
    pub fn shown_site(&self, site: &str) -> String {
        self.customer_view.as_ref().map_or_else(|| site.to_owned(), |brand| brand.site_names.of(site))
    }

    pub async fn logo(&self) -> Result<Option<Vec<u8>>, AdminStoreError> {
        Ok(sqlx::query_scalar("SELECT image FROM dealer_logo").fetch_optional(&self.read).await?)
    }

    /// Replaces or removes the logo.
    pub async fn set_logo(&self, image: Option<Vec<u8>>) -> Result<(), ActionError> {
        self.require_all_customers("change the logo")?;

        let (change, action) = match image {
            None => (sqlx::query("DELETE FROM dealer_logo"), "logo.remove"),
            Some(image) if image.len() <= MAX_LOGO_BYTES && logo_type(&image).is_some() => {
                let put = "INSERT INTO dealer_logo (one, image) VALUES (1, $1) ON CONFLICT (one) DO UPDATE SET image = excluded.image";
                (sqlx::query(put).bind(image), "logo.set")
            }
            Some(_) => {
                return Err(ActionError::invalid(format!(
                    "choose a PNG, JPEG or WebP image of at most {} KB",
                    MAX_LOGO_BYTES >> 10
                )));
            }
        };

        let mut tx = self.begin().await?;
        change.execute(&mut *tx).await?;
        let event = AuditEvent { action, target: "Logo", detail: "", concerns: &CustomerScope::All };
        self.audit_in(&mut tx, event).await?;
        Ok(tx.commit().await?)
    }
}
