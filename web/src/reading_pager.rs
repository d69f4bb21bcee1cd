//! Paging of the readings on a device's page.

/// The first page shares the screen with the device's other cards.
const FIRST_PAGE_ROWS: u32 = 20;
const PAGE_ROWS: u32 = 100;

/// A page of a device's readings, newest first, and the links to its neighbours.
#[derive(Debug, Default)]
pub struct ReadingPager {
    /// From 0.
    page: u32,
    /// The address of the first page. It has a query, which may be empty.
    href: String,
    has_older: bool,
}

impl ReadingPager {
    /// `page` is the value of the query parameter. Anything but a number means the first page.
    pub fn new(page: &str, href: String) -> Self {
        ReadingPager { page: page.parse().unwrap_or(0), href, has_older: false }
    }

    /// How many readings come before the page.
    pub fn offset(&self) -> u32 {
        if self.page == 0 {
            return 0;
        }
        (self.page - 1).saturating_mul(PAGE_ROWS).saturating_add(FIRST_PAGE_ROWS)
    }

    /// How many readings to load: one more than the page shows, to find out whether there is a further page.
    pub fn limit(&self) -> u32 {
        1 + if self.page == 0 { FIRST_PAGE_ROWS } else { PAGE_ROWS }
    }

    /// Removes the extra reading that [`Self::limit`] loads, and records whether it was there.
    pub fn cut<T>(&mut self, readings: &mut Vec<T>) {
        let shown = self.limit() as usize - 1;
        self.has_older = readings.len() > shown;
        readings.truncate(shown);
    }

    /// The link to the previous page.
    pub fn newer(&self) -> Option<String> {
        self.page.checked_sub(1).map(|page| self.link(page))
    }

    /// The link to the next page.
    pub fn older(&self) -> Option<String> {
        self.has_older.then(|| self.link(self.page.saturating_add(1)))
    }

    fn link(&self, page: u32) -> String {
        let separator = if self.href.ends_with('?') { "" } else { "&" };
        format!("{}{separator}page={page}#history", self.href)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paging_shows_each_reading_exactly_once() {
        for count in [0, 20, 21, 120, 121, 300] {
            let mut seen = Vec::new();
            let mut next = Some("?page=0#history".to_owned());
            for page in (0..5).map(|page| page.to_string()) {
                let Some(href) = next.take() else { break };
                assert_eq!(href, format!("?page={page}#history"));

                let mut pager = ReadingPager::new(&page, "?".to_owned());
                let mut rows: Vec<u32> = (pager.offset()..count).take(pager.limit() as usize).collect();
                pager.cut(&mut rows);
                assert_eq!((pager.newer().is_some(), rows.is_empty()), (page != "0", count == 0));

                seen.extend(rows);
                next = pager.older();
            }

            assert_eq!((seen, next), ((0..count).collect(), None));
        }
    }
}
