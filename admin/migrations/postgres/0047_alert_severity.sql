-- 1 is info, 2 a warning, and 3 critical.
ALTER TABLE alerts ADD COLUMN severity BIGINT NOT NULL DEFAULT 2;
UPDATE alerts SET severity = 1 WHERE lower(name) IN ('low toner', 'low toner (built-in)');
UPDATE alerts SET severity = 3 WHERE replace(lower(name), ' (built-in)', '') IN
    ('meters lost', 'login rejected', 'printers lost', 'node down', 'node stalled', 'readings overdue', 'node waiting',
     'site overdue');
-- Only open alerts are ordered by severity.
CREATE INDEX alerts_by_severity ON alerts (open DESC, (open * severity) DESC, raised_at_ms DESC, site, id);

-- The least severity that it gets, and the names of the rules that it gets at any severity, one on each line. Without
-- either, it gets all alerts.
ALTER TABLE destinations ADD COLUMN severity BIGINT;
ALTER TABLE destinations ADD COLUMN rules TEXT NOT NULL DEFAULT '';
-- 1 if a webhook gets many alerts in one request. Those that exist keep their form.
ALTER TABLE destinations ADD COLUMN grouped BIGINT NOT NULL DEFAULT 0;
