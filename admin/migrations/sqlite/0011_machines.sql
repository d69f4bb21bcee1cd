-- Machines and their placements, dated contracts, adjustments, billing meters and time zones.

-- The Web Admin's time zone; NULL is UTC.
ALTER TABLE history ADD COLUMN time_zone TEXT;
-- NULL: that of the Web Admin.
ALTER TABLE customers ADD COLUMN time_zone TEXT;
-- The sum of 1 (large pages count twice) and 2 (unclassified pages count as mono).
ALTER TABLE customers ADD COLUMN billing_meters INTEGER NOT NULL DEFAULT 0;
-- The end of the contract, when that was entered, and when its last bill became final.
ALTER TABLE customers ADD COLUMN ends_ms INTEGER;
ALTER TABLE customers ADD COLUMN end_entered_ms INTEGER;
ALTER TABLE customers ADD COLUMN archived_ms INTEGER;
-- The time zone in which `ended_ms` is a midnight; NULL: that of the Web Admin.
ALTER TABLE sites ADD COLUMN ended_zone TEXT;
-- Readings up to this time were billed by device. They start no placement, so an upgrade bills and credits nothing.
ALTER TABLE sites ADD COLUMN machines_from_ms INTEGER NOT NULL DEFAULT 0;
UPDATE sites SET machines_from_ms = ended_ms WHERE ended_ms > billed_from_ms;

-- The former customers of a site that moved on a given day.
CREATE TABLE site_moves (
    site            INTEGER NOT NULL REFERENCES sites (key),
    until_ms        INTEGER NOT NULL,
    customer        INTEGER NOT NULL,
    entered_ms      INTEGER NOT NULL,
    rescheduled_ms  INTEGER NOT NULL,
    PRIMARY KEY (site, until_ms)
) WITHOUT ROWID;

-- Every reported or manual device, and the machine whose meters it shows.
CREATE TABLE machine_sources (
    key           INTEGER PRIMARY KEY AUTOINCREMENT,
    site          INTEGER NOT NULL REFERENCES sites (key),
    device        TEXT    NOT NULL,
    -- The id of its machine before its first placement.
    own_machine   TEXT    NOT NULL,
    -- Those of its latest placement.
    machine       TEXT    NOT NULL,
    role          INTEGER NOT NULL DEFAULT 0,
    -- A hash that all devices share which may be one machine, and the length of the serial number in it.
    family        TEXT    NOT NULL,
    serial_chars  INTEGER NOT NULL,
    -- The time of its latest meter when its placements were last derived; 0 before that.
    placed_ms     INTEGER NOT NULL DEFAULT 0,
    -- Its placements must be derived again from this time on.
    stale_ms      INTEGER DEFAULT 0,
    -- 1: its equipment ID, or its contract, was copied from another device of the machine.
    copied_id     INTEGER NOT NULL DEFAULT 0,
    copied_terms  INTEGER NOT NULL DEFAULT 0,
    UNIQUE (site, device)
);
CREATE INDEX machine_sources_by_machine ON machine_sources (machine);
CREATE INDEX machine_sources_by_family ON machine_sources (family, placed_ms);
CREATE INDEX machine_sources_stale ON machine_sources (stale_ms) WHERE stale_ms IS NOT NULL;
CREATE INDEX machine_sources_placed ON machine_sources (placed_ms) WHERE placed_ms > 0;

-- What a source is to a machine from a time on. Before its first row, it is the billed source of its own machine.
CREATE TABLE placements (
    source    INTEGER NOT NULL REFERENCES machine_sources (key),
    from_ms   INTEGER NOT NULL,
    machine   TEXT    NOT NULL,
    -- 0: the machine is billed here; 1: it left; 2: it is read here, and billed elsewhere.
    role      INTEGER NOT NULL,
    -- The source that the machine came from, went to, or is billed at.
    other     INTEGER,
    -- The meter at `from_ms` and the one before, as tallies.
    meter     BLOB    NOT NULL,
    previous  BLOB    NOT NULL,
    -- Who pays the pages between the two. 0: undecided; 1: the earlier placement; 2: the later one; 3: neither.
    payer     INTEGER NOT NULL,
    PRIMARY KEY (source, from_ms)
) WITHOUT ROWID;

-- Whether a device is managed, by date. Without rows, `equipment.managed` holds for all open periods.
CREATE TABLE contract_terms (
    site     INTEGER NOT NULL REFERENCES sites (key),
    device   TEXT    NOT NULL,
    from_ms  INTEGER NOT NULL,
    -- 0: not managed; 1: managed; 2: removed.
    state    INTEGER NOT NULL,
    note     TEXT    NOT NULL DEFAULT '',
    PRIMARY KEY (site, device, from_ms)
) WITHOUT ROWID;

CREATE TABLE adjustments (
    key         INTEGER PRIMARY KEY AUTOINCREMENT,
    site        INTEGER NOT NULL REFERENCES sites (key),
    device      TEXT    NOT NULL,
    -- The beginning of the period in which it counts.
    period_ms   INTEGER NOT NULL,
    mono        INTEGER NOT NULL,
    color       INTEGER NOT NULL,
    reason      TEXT    NOT NULL
);
CREATE INDEX adjustments_by_site ON adjustments (site, period_ms);

-- A machine's own billing meters, in place of `customers.billing_meters`.
CREATE TABLE machine_meters (
    machine         TEXT    NOT NULL,
    customer        INTEGER NOT NULL,
    billing_meters  INTEGER NOT NULL,
    PRIMARY KEY (machine, customer)
) WITHOUT ROWID;

-- 1: the machine was moved here with this meter. Its former site has the same meter a millisecond earlier.
ALTER TABLE typed_meters ADD COLUMN arrival INTEGER NOT NULL DEFAULT 0;

-- The devices whose usage is more than the difference of two readings.
CREATE VIEW devices_with_history AS
SELECT site, device FROM typed_meters
UNION ALL SELECT site, device FROM contract_terms
UNION ALL SELECT site, device FROM adjustments
UNION ALL SELECT m.site, m.device FROM placements p JOIN machine_sources m ON m.key = p.source
UNION ALL SELECT m.site, m.device FROM machine_meters r JOIN machine_sources m ON m.machine = r.machine;

-- A device has one line for each of its placements in a period, numbered by `part`.
ALTER TABLE bills RENAME TO bills_by_device;
CREATE TABLE bills (
    until_ms      INTEGER NOT NULL,
    site          INTEGER NOT NULL REFERENCES sites (key),
    device        TEXT    NOT NULL,
    from_ms       INTEGER NOT NULL,
    serial        TEXT,
    vendor        TEXT,
    model         TEXT,
    name          TEXT,
    location      TEXT,
    asset         TEXT,
    start_tally   BLOB    NOT NULL,
    end_tally     BLOB    NOT NULL,
    managed       INTEGER,
    equipment_id  TEXT,
    start_typed   INTEGER NOT NULL DEFAULT 0,
    end_typed     INTEGER NOT NULL DEFAULT 0,
    part          INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (until_ms, site, device, part)
) WITHOUT ROWID;
INSERT INTO bills SELECT *, 0 FROM bills_by_device;
DROP TABLE bills_by_device;

-- A site that moves can have two periods in one month.
ALTER TABLE bill_periods RENAME TO bill_periods_by_month;
CREATE TABLE bill_periods (
    site      INTEGER NOT NULL REFERENCES sites (key),
    month     TEXT    NOT NULL,
    from_ms   INTEGER NOT NULL,
    until_ms  INTEGER NOT NULL,
    customer  INTEGER,
    PRIMARY KEY (month, site, until_ms)
) WITHOUT ROWID;
INSERT INTO bill_periods SELECT * FROM bill_periods_by_month;
DROP TABLE bill_periods_by_month;
CREATE INDEX bill_periods_by_end ON bill_periods (until_ms);

-- NULL: that of the Web Admin.
ALTER TABLE bill_periods ADD COLUMN time_zone TEXT;
ALTER TABLE bills ADD COLUMN billing_meters INTEGER NOT NULL DEFAULT 0;
-- The line's adjustments as JSON.
ALTER TABLE bills ADD COLUMN adjusted TEXT;
