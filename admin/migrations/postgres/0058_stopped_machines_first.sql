-- Within a severity, the open alerts of machines that cannot print come first. The expression is that of `alerts::dispatch`.
DROP INDEX alerts_by_severity;
CREATE INDEX alerts_by_urgency ON alerts (
    open DESC,
    (open * severity) DESC,
    (CASE WHEN replace(lower(name), ' (built-in)', '') IN ('service needed', 'toner empty', 'waste box full', 'cannot print') THEN open ELSE 0 END) DESC,
    raised_at_ms DESC, site, id
);
