//! What the dispatcher's list needs beyond severities: which alerts stop a machine, and which an order has dealt with.

/// 1 if the alert `a` is open and says that its machine cannot print, and otherwise 0. The index `alerts_by_urgency` has
/// the same expression.
pub(super) const STOPPED_SQL: &str = "(CASE WHEN replace(lower(a.name), ' (built-in)', '')
    IN ('service needed', 'toner empty', 'waste box full', 'cannot print') THEN a.open ELSE 0 END)";

/// Whether an open order has dealt with the alert `a`. A machine that stops after the order is new work, because the
/// supply has not come in time. Test it with `IS FALSE` instead of `NOT`, so that PostgreSQL keeps the order of the index.
pub(super) fn is_ordered_sql() -> String {
    format!(
        "EXISTS (SELECT 1 FROM supply_orders o JOIN supplies p ON p.site = o.site AND p.device = o.device
             AND p.slot = o.slot AND o.read_at_ms >= p.replaced_at_ms
         WHERE o.site = a.site AND o.device = a.device AND a.subject LIKE '%/supply/' || o.slot
             AND (o.ordered_at_ms >= a.raised_at_ms OR {STOPPED_SQL} = 0))"
    )
}
