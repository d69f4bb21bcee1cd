-- Billing periods by customer, typed meters, and accepted checks. The SQLite file describes the columns.

ALTER TABLE customers ADD COLUMN billing_day BIGINT NOT NULL DEFAULT 1;
ALTER TABLE customers ADD COLUMN billing_months BIGINT NOT NULL DEFAULT 1;
ALTER TABLE customers ADD COLUMN billing_first_month BIGINT NOT NULL DEFAULT 1;

ALTER TABLE sites ADD COLUMN ended_ms BIGINT;
ALTER TABLE sites ADD COLUMN rescheduled_ms BIGINT NOT NULL DEFAULT 0;
UPDATE sites SET ended_ms = (SELECT ended_ms FROM history) WHERE billed_from_ms IS NOT NULL;

CREATE TABLE bill_periods (
    site      BIGINT NOT NULL REFERENCES sites (key),
    month     TEXT   COLLATE "C" NOT NULL,
    from_ms   BIGINT NOT NULL,
    until_ms  BIGINT NOT NULL,
    customer  BIGINT,
    PRIMARY KEY (month, site)
);
CREATE INDEX bill_periods_by_end ON bill_periods (until_ms);
INSERT INTO bill_periods (site, month, from_ms, until_ms)
SELECT s.key, to_char(to_timestamp(p.from_ms / 1000 + 15 * 86400), 'YYYY-MM'), p.from_ms, p.until_ms
FROM (SELECT DISTINCT from_ms, until_ms FROM bills) p JOIN sites s ON s.billed_from_ms < p.until_ms
ON CONFLICT (month, site) DO NOTHING;

ALTER TABLE bills ADD COLUMN managed BIGINT;
ALTER TABLE bills ADD COLUMN equipment_id TEXT;
ALTER TABLE bills ADD COLUMN start_typed BIGINT NOT NULL DEFAULT 0;
ALTER TABLE bills ADD COLUMN end_typed BIGINT NOT NULL DEFAULT 0;
ALTER TABLE billed ADD COLUMN typed BIGINT NOT NULL DEFAULT 0;

CREATE TABLE manual_devices (
    site           BIGINT NOT NULL REFERENCES sites (key),
    id             TEXT   COLLATE "C" NOT NULL,
    serial         TEXT   COLLATE "C" NOT NULL,
    folded         TEXT   COLLATE "C" NOT NULL,
    model          TEXT,
    retired_at_ms  BIGINT NOT NULL DEFAULT 0,
    PRIMARY KEY (site, id),
    UNIQUE (site, folded)
);

CREATE TABLE typed_meters (
    site         BIGINT NOT NULL REFERENCES sites (key),
    device       TEXT   COLLATE "C" NOT NULL,
    day          TEXT   COLLATE "C" NOT NULL,
    at_ms        BIGINT NOT NULL,
    total        BIGINT NOT NULL,
    mono         BIGINT,
    color        BIGINT,
    restarted    BIGINT NOT NULL,
    locked       BIGINT NOT NULL DEFAULT 0,
    typed_by     TEXT   COLLATE "C" NOT NULL,
    typed_at_ms  BIGINT NOT NULL,
    PRIMARY KEY (site, device, day)
);

CREATE TABLE accepted_checks (
    site         BIGINT NOT NULL REFERENCES sites (key),
    device       TEXT   COLLATE "C" NOT NULL,
    kind         TEXT   COLLATE "C" NOT NULL,
    accepted_by  TEXT   COLLATE "C" NOT NULL,
    PRIMARY KEY (site, device, kind)
);
