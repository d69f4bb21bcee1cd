-- Billing periods by customer, typed meters, and accepted checks.

-- A period begins on this day of the month, or on the last day of a shorter month.
ALTER TABLE customers ADD COLUMN billing_day INTEGER NOT NULL DEFAULT 1;
-- The length of a period: 1 or 3.
ALTER TABLE customers ADD COLUMN billing_months INTEGER NOT NULL DEFAULT 1;
-- The first month of a year in which a quarter begins: 1 to 3.
ALTER TABLE customers ADD COLUMN billing_first_month INTEGER NOT NULL DEFAULT 1;

-- The end of the site's last final period; NULL until its billing begins. It replaces `history.ended_ms`.
ALTER TABLE sites ADD COLUMN ended_ms INTEGER;
-- When the site's schedule last changed. No period ends on a day that would have been final by then.
ALTER TABLE sites ADD COLUMN rescheduled_ms INTEGER NOT NULL DEFAULT 0;
UPDATE sites SET ended_ms = (SELECT ended_ms FROM history) WHERE billed_from_ms IS NOT NULL;

-- The final periods of each site, with or without lines in `bills`.
CREATE TABLE bill_periods (
    site      INTEGER NOT NULL REFERENCES sites (key),
    -- The month of its last day: 2026-12.
    month     TEXT    NOT NULL,
    from_ms   INTEGER NOT NULL,
    until_ms  INTEGER NOT NULL,
    -- The customer that was billed. NULL for months from before customers had periods: they follow the site.
    customer  INTEGER,
    PRIMARY KEY (month, site)
) WITHOUT ROWID;
CREATE INDEX bill_periods_by_end ON bill_periods (until_ms);
INSERT INTO bill_periods (site, month, from_ms, until_ms)
SELECT s.key, strftime('%Y-%m', p.from_ms / 1000 + 15 * 86400, 'unixepoch'), p.from_ms, p.until_ms
FROM (SELECT DISTINCT from_ms, until_ms FROM bills) p JOIN sites s ON s.billed_from_ms < p.until_ms
WHERE true ON CONFLICT (month, site) DO NOTHING;

-- As they were when the period became final. Where they are NULL, the current values apply.
ALTER TABLE bills ADD COLUMN managed INTEGER;
ALTER TABLE bills ADD COLUMN equipment_id TEXT;
-- 1: that tally is of a typed meter.
ALTER TABLE bills ADD COLUMN start_typed INTEGER NOT NULL DEFAULT 0;
ALTER TABLE bills ADD COLUMN end_typed INTEGER NOT NULL DEFAULT 0;
ALTER TABLE billed ADD COLUMN typed INTEGER NOT NULL DEFAULT 0;

-- Devices that no site reports, added by serial number.
CREATE TABLE manual_devices (
    site           INTEGER NOT NULL REFERENCES sites (key),
    id             TEXT    NOT NULL,
    serial         TEXT    NOT NULL,
    -- The serial number in lower case.
    folded         TEXT    NOT NULL,
    model          TEXT,
    -- 0 while it is billed.
    retired_at_ms  INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (site, id),
    UNIQUE (site, folded)
) WITHOUT ROWID;

-- Lifetime counters that a user typed in, one set for each device and day.
CREATE TABLE typed_meters (
    site         INTEGER NOT NULL REFERENCES sites (key),
    device       TEXT    NOT NULL,
    day          TEXT    NOT NULL,
    at_ms        INTEGER NOT NULL,
    total        INTEGER NOT NULL,
    mono         INTEGER,
    color        INTEGER,
    -- 1: the counters started over, and usage counts on from these values.
    restarted    INTEGER NOT NULL,
    -- 1: its period is final.
    locked       INTEGER NOT NULL DEFAULT 0,
    typed_by     TEXT    NOT NULL,
    typed_at_ms  INTEGER NOT NULL,
    PRIMARY KEY (site, device, day)
) WITHOUT ROWID;

-- Findings that a user accepted for the period that follows the site's `ended_ms`.
CREATE TABLE accepted_checks (
    site         INTEGER NOT NULL REFERENCES sites (key),
    device       TEXT    NOT NULL,
    kind         TEXT    NOT NULL,
    accepted_by  TEXT    NOT NULL,
    PRIMARY KEY (site, device, kind)
) WITHOUT ROWID;
