-- `devices` gets a rowid. Without one, each row above 1,000 bytes has an overflow page, which every key comparison reads.
CREATE TABLE devices_before AS SELECT * FROM devices;
DROP TABLE devices;
CREATE TABLE devices (
    site           INTEGER NOT NULL REFERENCES sites (key),
    id             TEXT    NOT NULL,
    zone           TEXT    NOT NULL,
    unit           TEXT    NOT NULL,
    address        TEXT    NOT NULL,
    octets         TEXT,
    node           INTEGER NOT NULL,
    vendor         TEXT,
    model          TEXT,
    serial         TEXT,
    name           TEXT,
    location       TEXT,
    asset          TEXT,
    status         TEXT,
    total          INTEGER,
    lowest         INTEGER,
    search         TEXT    NOT NULL,
    first_seen_ms  INTEGER NOT NULL,
    metered_at_ms  INTEGER NOT NULL,
    expired_at_ms  INTEGER NOT NULL DEFAULT 0,
    tally          BLOB,
    reading        BLOB    NOT NULL,
    meters         BLOB    NOT NULL,
    PRIMARY KEY (site, id)
);
INSERT INTO devices SELECT * FROM devices_before;
DROP TABLE devices_before;

CREATE TRIGGER device_added AFTER INSERT ON devices BEGIN
    INSERT INTO device_list SELECT * FROM device_list_source WHERE site = NEW.site AND id = NEW.id;
END;
CREATE TRIGGER device_removed AFTER DELETE ON devices BEGIN
    DELETE FROM device_list WHERE site = OLD.site AND id = OLD.id;
END;
-- The usual reading changes only these columns.
CREATE TRIGGER device_read AFTER UPDATE OF metered_at_ms, total, lowest, status ON devices BEGIN
    UPDATE device_list SET metered_at_ms = NEW.metered_at_ms, total = NEW.total,
        lowest = NEW.lowest, status = NEW.status,
        heard_ms = CASE WHEN NEW.status = 'offline' THEN 0 ELSE NEW.metered_at_ms END
    WHERE site = NEW.site AND id = NEW.id;
END;
CREATE TRIGGER device_changed AFTER UPDATE ON devices
WHEN (OLD.search, OLD.address, OLD.vendor, OLD.model, OLD.serial, OLD.location, OLD.first_seen_ms, OLD.expired_at_ms)
    IS NOT (NEW.search, NEW.address, NEW.vendor, NEW.model, NEW.serial, NEW.location, NEW.first_seen_ms, NEW.expired_at_ms) BEGIN
    DELETE FROM device_list WHERE site = NEW.site AND id = NEW.id;
    INSERT INTO device_list SELECT * FROM device_list_source WHERE site = NEW.site AND id = NEW.id;
END;

-- Home counts new devices in this index alone.
DROP INDEX device_list_by_first_seen;
CREATE INDEX device_list_by_first_seen ON device_list (first_seen_ms, expired_at_ms, managed);

-- The whole order of the list, because a site raises many alerts at the same time.
DROP INDEX alerts_by_time;
CREATE INDEX alerts_by_time ON alerts (open DESC, raised_at_ms DESC, site, id);
-- Open alerts are counted in this index alone.
CREATE INDEX alerts_to_count ON alerts (open, site, device, name, acknowledged_at_ms, snoozed_until_ms) WHERE open = 1;
