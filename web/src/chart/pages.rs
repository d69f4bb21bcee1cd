//! The bar chart of monochrome and colour pages.

use super::{Chart, ChartColumn};
use crate::grouped;

/// The CSS class and the label of each part of a bar.
const PARTS: [(&str, &str); 3] = [("mono", "Mono"), ("color", "Colour"), ("unclassified", "Unclassified")];

/// The pages of one day or month.
#[derive(Debug)]
pub struct PagesBar {
    /// The period as the axis names it.
    pub label: String,
    /// The period as the tooltip names it.
    pub title: String,
    /// `None` if nothing was read.
    pub total: Option<u64>,
    /// The monochrome, colour and unclassified pages.
    pub parts: [u64; 3],
}

/// A chart of pages with its caption.
#[derive(Debug)]
pub struct PagesChart {
    pub title: String,
    /// The CSS class of each part that occurs, and its label with its sum.
    pub legend: Vec<(&'static str, String)>,
    pub chart: Chart,
}

impl PagesChart {
    /// `None` if nothing was read in any of the periods.
    pub fn of(title: String, bars: &[PagesBar]) -> Option<PagesChart> {
        if bars.iter().all(|bar| bar.total.is_none()) {
            return None;
        }

        let column = |bar: &PagesBar| {
            let parts = PARTS.iter().zip(bar.parts).filter(|(_, pages)| *pages > 0);
            let named = parts.clone().map(|((_, label), pages)| format!(", {label} {}", grouped(&pages)));
            let total = bar.total.map_or_else(|| "not read".to_owned(), |total| grouped(&total));
            ChartColumn {
                label: bar.label.clone(),
                title: format!("{}: {total}{}", bar.title, named.collect::<String>()),
                parts: parts.map(|((class, _), pages)| (*class, pages)).collect(),
            }
        };

        let sum = |part: usize| bars.iter().fold(0, |sum: u64, bar| sum.saturating_add(bar.parts[part]));
        let parts = PARTS.iter().enumerate().filter(|(part, _)| sum(*part) > 0);
        let legend = parts
            .map(|(part, (class, label))| (*class, format!("{label} {}", grouped(&sum(part)))))
            .collect();

        Some(PagesChart {
            chart: Chart::bars(title.clone(), bars.iter().map(column).collect()),
            title,
            legend,
        })
    }
}
