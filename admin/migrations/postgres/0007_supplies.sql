-- Supplies with their forecasts, replaced cartridges, and orders. `../sqlite` describes the columns.

CREATE TABLE supply_progress (
    site         BIGINT  PRIMARY KEY REFERENCES sites (key),
    through_key  BIGINT  NOT NULL,
    version      BIGINT  NOT NULL
);

CREATE TABLE supply_rebuilds (
    site    BIGINT  NOT NULL REFERENCES sites (key),
    device  TEXT    COLLATE "C" NOT NULL,
    PRIMARY KEY (site, device)
);

CREATE TABLE supply_histories (
    site     BIGINT  NOT NULL REFERENCES sites (key),
    device   TEXT    COLLATE "C" NOT NULL,
    history  BYTEA   NOT NULL,
    PRIMARY KEY (site, device)
);

CREATE TABLE supplies (
    site            BIGINT  NOT NULL REFERENCES sites (key),
    device          TEXT    COLLATE "C" NOT NULL,
    slot            BIGINT  NOT NULL,
    urgency         BIGINT  NOT NULL,
    empty_at_ms     BIGINT,
    earliest_ms     BIGINT,
    latest_ms       BIGINT,
    replaced_at_ms  BIGINT  NOT NULL,
    read_at_ms      BIGINT  NOT NULL,
    percent         BIGINT,
    fills           BIGINT  NOT NULL,
    state           TEXT    COLLATE "C" NOT NULL,
    kind            TEXT    COLLATE "C" NOT NULL,
    color           TEXT    COLLATE "C",
    part            TEXT    COLLATE "C",
    name            TEXT    COLLATE "C" NOT NULL,
    search          TEXT    COLLATE "C" NOT NULL,
    PRIMARY KEY (site, device, slot)
);
CREATE INDEX supplies_by_urgency ON supplies (urgency, site, device, slot, replaced_at_ms, kind);
CREATE INDEX device_list_not_supplied ON device_list ((site + 0), id) WHERE managed = 0 OR expired_at_ms > 0;

CREATE TABLE supply_orders (
    site           BIGINT  NOT NULL REFERENCES sites (key),
    device         TEXT    COLLATE "C" NOT NULL,
    slot           BIGINT  NOT NULL,
    read_at_ms     BIGINT  NOT NULL,
    ordered_at_ms  BIGINT  NOT NULL,
    ordered_by     TEXT    COLLATE "C" NOT NULL,
    PRIMARY KEY (site, device, slot)
);

CREATE TABLE cartridges (
    site            BIGINT  NOT NULL REFERENCES sites (key),
    device          TEXT    COLLATE "C" NOT NULL,
    slot            BIGINT  NOT NULL,
    replaced_at_ms  BIGINT  NOT NULL,
    first_read_ms   BIGINT  NOT NULL,
    complete        BIGINT  NOT NULL,
    pages           BIGINT,
    percent_left    BIGINT,
    PRIMARY KEY (site, device, slot, replaced_at_ms)
);
CREATE INDEX cartridges_by_time ON cartridges (replaced_at_ms, site, device, slot);
