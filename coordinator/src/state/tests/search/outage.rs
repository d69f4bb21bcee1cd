//! Tests of the sweep that a node requests for a range that it has searched during an outage.

use super::*;
use crate::discovery::router_reports;
use crate::version::VERSION_18;

#[test]
fn only_the_range_that_was_searched_during_an_outage_is_swept_again() {
    for (discovery, version, searched) in
        [(IN_ROWS, VERSION_18, 1), (IN_BLOCKS, VERSION_18, 1), (IN_ROWS, VERSION_17, 0)]
    {
        let mut site = SearchSite::new(discovery, version);
        site.add_range(0, 0, None);
        site.settle();
        site.add_printer(2, 77, None);

        // A block stands for this range, or it has a row.
        let range = UnitRow { unit: "any:10.0.2.0/24".into(), ..site.rows()[0].clone() };
        let request = router_reports::sweep_request("10.0.2.0/24".parse().unwrap());
        let ranges = site.searched_after(|site| site.mark(range.node, &range, What::Routers(request)));

        assert_eq!((ranges.len(), site.missing()), (searched, 1 - searched), "{discovery}, {version}");
    }
}
