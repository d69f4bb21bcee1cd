-- Supplies with their forecasts, replaced cartridges, and orders. All but the orders is derived from readings.

-- How far a site's readings were applied. A site without a row has all its devices computed.
CREATE TABLE supply_progress (
    site         INTEGER PRIMARY KEY REFERENCES sites (key),
    through_key  INTEGER NOT NULL,
    -- Rises with every step and every merge. A step that finds another value discards its work.
    version      INTEGER NOT NULL
);

-- Devices whose history is to be loaded from their readings.
CREATE TABLE supply_rebuilds (
    site    INTEGER NOT NULL REFERENCES sites (key),
    device  TEXT    NOT NULL,
    PRIMARY KEY (site, device)
) WITHOUT ROWID;

-- A device's levels and page counts, thinned out, so that a new reading costs no query over older ones.
CREATE TABLE supply_histories (
    site     INTEGER NOT NULL REFERENCES sites (key),
    device   TEXT    NOT NULL,
    history  BLOB    NOT NULL,
    PRIMARY KEY (site, device)
);

CREATE TABLE supplies (
    site            INTEGER NOT NULL REFERENCES sites (key),
    device          TEXT    NOT NULL,
    -- Its index in the device's readings.
    slot            INTEGER NOT NULL,
    -- The list's order: when it is empty, or a stand-in where there is no forecast.
    urgency         INTEGER NOT NULL,
    empty_at_ms     INTEGER,
    earliest_ms     INTEGER,
    latest_ms       INTEGER,
    -- When the current cartridge was first read; 0 if no replacement was seen.
    replaced_at_ms  INTEGER NOT NULL,
    read_at_ms      INTEGER NOT NULL,
    percent         INTEGER,
    -- 1: `percent` rises with use.
    fills           INTEGER NOT NULL,
    state           TEXT    NOT NULL,
    kind            TEXT    NOT NULL,
    color           TEXT,
    part            TEXT,
    name            TEXT    NOT NULL,
    -- State, kind, colour and name in lower case.
    search          TEXT    NOT NULL,
    PRIMARY KEY (site, device, slot)
) WITHOUT ROWID;
CREATE INDEX supplies_by_urgency ON supplies (urgency, site, device, slot, replaced_at_ms, kind);
-- The devices whose supplies are not listed. The sum keeps SQLite from preferring the primary key.
CREATE INDEX device_list_not_supplied ON device_list ((site + 0), id) WHERE managed = 0 OR expired_at_ms > 0;

-- An order is open while the supply's `replaced_at_ms` is not after `read_at_ms`. The row outlives that, so an order is
-- open again if the replacement turns out to be a flapping level.
CREATE TABLE supply_orders (
    site           INTEGER NOT NULL REFERENCES sites (key),
    device         TEXT    NOT NULL,
    slot           INTEGER NOT NULL,
    -- The supply's latest reading at the time of the order, by the site's clock.
    read_at_ms     INTEGER NOT NULL,
    ordered_at_ms  INTEGER NOT NULL,
    ordered_by     TEXT    NOT NULL,
    PRIMARY KEY (site, device, slot)
) WITHOUT ROWID;

-- Cartridges that were replaced.
CREATE TABLE cartridges (
    site            INTEGER NOT NULL REFERENCES sites (key),
    device          TEXT    NOT NULL,
    slot            INTEGER NOT NULL,
    replaced_at_ms  INTEGER NOT NULL,
    first_read_ms   INTEGER NOT NULL,
    -- 0: it was in the device before `first_read_ms`, so `pages` is a lower bound.
    complete        INTEGER NOT NULL,
    pages           INTEGER,
    percent_left    INTEGER,
    PRIMARY KEY (site, device, slot, replaced_at_ms)
) WITHOUT ROWID;
CREATE INDEX cartridges_by_time ON cartridges (replaced_at_ms, site, device, slot);
