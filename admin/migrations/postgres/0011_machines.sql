-- Machines and their placements, dated contracts, adjustments, billing meters and time zones. The SQLite file describes the columns.

ALTER TABLE history ADD COLUMN time_zone TEXT;
ALTER TABLE customers ADD COLUMN time_zone TEXT;
ALTER TABLE customers ADD COLUMN billing_meters BIGINT NOT NULL DEFAULT 0;
ALTER TABLE customers ADD COLUMN ends_ms BIGINT;
ALTER TABLE customers ADD COLUMN end_entered_ms BIGINT;
ALTER TABLE customers ADD COLUMN archived_ms BIGINT;
ALTER TABLE sites ADD COLUMN ended_zone TEXT;
ALTER TABLE sites ADD COLUMN machines_from_ms BIGINT NOT NULL DEFAULT 0;
UPDATE sites SET machines_from_ms = ended_ms WHERE ended_ms > billed_from_ms;

CREATE TABLE site_moves (
    site            BIGINT NOT NULL REFERENCES sites (key),
    until_ms        BIGINT NOT NULL,
    customer        BIGINT NOT NULL,
    entered_ms      BIGINT NOT NULL,
    rescheduled_ms  BIGINT NOT NULL,
    PRIMARY KEY (site, until_ms)
);

CREATE TABLE machine_sources (
    key           BIGINT PRIMARY KEY GENERATED ALWAYS AS IDENTITY,
    site          BIGINT NOT NULL REFERENCES sites (key),
    device        TEXT   COLLATE "C" NOT NULL,
    own_machine   TEXT   COLLATE "C" NOT NULL,
    machine       TEXT   COLLATE "C" NOT NULL,
    role          BIGINT NOT NULL DEFAULT 0,
    family        TEXT   COLLATE "C" NOT NULL,
    serial_chars  BIGINT NOT NULL,
    placed_ms     BIGINT NOT NULL DEFAULT 0,
    stale_ms      BIGINT DEFAULT 0,
    copied_id     BIGINT NOT NULL DEFAULT 0,
    copied_terms  BIGINT NOT NULL DEFAULT 0,
    UNIQUE (site, device)
);
CREATE INDEX machine_sources_by_machine ON machine_sources (machine);
CREATE INDEX machine_sources_by_family ON machine_sources (family, placed_ms);
CREATE INDEX machine_sources_stale ON machine_sources (stale_ms) WHERE stale_ms IS NOT NULL;
CREATE INDEX machine_sources_placed ON machine_sources (placed_ms) WHERE placed_ms > 0;

CREATE TABLE placements (
    source    BIGINT NOT NULL REFERENCES machine_sources (key),
    from_ms   BIGINT NOT NULL,
    machine   TEXT   COLLATE "C" NOT NULL,
    role      BIGINT NOT NULL,
    other     BIGINT,
    meter     BYTEA  NOT NULL,
    previous  BYTEA  NOT NULL,
    payer     BIGINT NOT NULL,
    PRIMARY KEY (source, from_ms)
);

CREATE TABLE contract_terms (
    site     BIGINT NOT NULL REFERENCES sites (key),
    device   TEXT   COLLATE "C" NOT NULL,
    from_ms  BIGINT NOT NULL,
    state    BIGINT NOT NULL,
    note     TEXT   COLLATE "C" NOT NULL DEFAULT '',
    PRIMARY KEY (site, device, from_ms)
);

CREATE TABLE adjustments (
    key         BIGINT PRIMARY KEY GENERATED ALWAYS AS IDENTITY,
    site        BIGINT NOT NULL REFERENCES sites (key),
    device      TEXT   COLLATE "C" NOT NULL,
    period_ms   BIGINT NOT NULL,
    mono        BIGINT NOT NULL,
    color       BIGINT NOT NULL,
    reason      TEXT   COLLATE "C" NOT NULL
);
CREATE INDEX adjustments_by_site ON adjustments (site, period_ms);

CREATE TABLE machine_meters (
    machine         TEXT   COLLATE "C" NOT NULL,
    customer        BIGINT NOT NULL,
    billing_meters  BIGINT NOT NULL,
    PRIMARY KEY (machine, customer)
);

ALTER TABLE typed_meters ADD COLUMN arrival BIGINT NOT NULL DEFAULT 0;

CREATE VIEW devices_with_history AS
SELECT site, device FROM typed_meters
UNION ALL SELECT site, device FROM contract_terms
UNION ALL SELECT site, device FROM adjustments
UNION ALL SELECT m.site, m.device FROM placements p JOIN machine_sources m ON m.key = p.source
UNION ALL SELECT m.site, m.device FROM machine_meters r JOIN machine_sources m ON m.machine = r.machine;

ALTER TABLE bills ADD COLUMN part BIGINT NOT NULL DEFAULT 0;
ALTER TABLE bills DROP CONSTRAINT bills_pkey, ADD PRIMARY KEY (until_ms, site, device, part);
ALTER TABLE bill_periods DROP CONSTRAINT bill_periods_pkey, ADD PRIMARY KEY (month, site, until_ms);
ALTER TABLE bill_periods ADD COLUMN time_zone TEXT;
ALTER TABLE bills ADD COLUMN billing_meters BIGINT NOT NULL DEFAULT 0;
ALTER TABLE bills ADD COLUMN adjusted TEXT;
