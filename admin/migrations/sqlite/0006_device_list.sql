-- The device list: one narrow row for each device, with all that lists filter, search and sort by. Triggers keep it equal to
-- the view `device_list_source`, so no statement of the program writes it.

CREATE TABLE device_list (
    site           INTEGER NOT NULL,
    id             TEXT    NOT NULL,
    expired_at_ms  INTEGER NOT NULL,
    managed        INTEGER NOT NULL,
    -- The time of the latest reading; 0 while the site reports the device as offline.
    heard_ms       INTEGER NOT NULL,
    first_seen_ms  INTEGER NOT NULL,
    metered_at_ms  INTEGER NOT NULL,
    total          INTEGER,
    lowest         INTEGER,
    status         TEXT,
    make           TEXT,
    -- Sort keys: the texts that a page shows, in lower case.
    title          TEXT    NOT NULL,
    octets         TEXT,
    serial         TEXT,
    location       TEXT,
    equipment_id   TEXT,
    search         TEXT    NOT NULL,
    PRIMARY KEY (site, id)
) WITHOUT ROWID;

CREATE VIEW device_list_source AS
SELECT d.site, d.id, d.expired_at_ms, coalesce(e.managed, 1) AS managed,
       CASE WHEN d.status = 'offline' THEN 0 ELSE d.metered_at_ms END AS heard_ms,
       d.first_seen_ms, d.metered_at_ms, d.total, d.lowest, d.status, substr(d.vendor, 1, 100) AS make,
       lower(substr(coalesce(
           CASE WHEN lower(substr(d.model, 1, length(d.vendor))) = lower(d.vendor) THEN d.model END,
           d.vendor || ' ' || d.model, d.model, d.vendor, nullif(d.address, ''), d.id), 1, 100)) AS title,
       d.octets, lower(d.serial) AS serial, lower(substr(coalesce(t.location, d.location), 1, 100)) AS location,
       nullif(e.search, '') AS equipment_id,
       ' ' || d.search || ' ' || d.address || coalesce(' ' || t.search, '') || coalesce(' ' || e.search, '') AS search
FROM devices d
LEFT JOIN typed t ON t.site = d.site AND t.device = d.id
LEFT JOIN equipment e ON e.site = d.site AND e.device = d.id;

INSERT INTO device_list SELECT * FROM device_list_source;
CREATE INDEX device_list_by_title ON device_list (title, site, id);
CREATE INDEX device_list_by_site_and_title ON device_list (site, title, id);
CREATE INDEX device_list_by_make ON device_list (make, site);
CREATE INDEX device_list_by_first_seen ON device_list (first_seen_ms);
DROP INDEX devices_by_model;
CREATE INDEX device_list_by_heard ON device_list (site, heard_ms, expired_at_ms, managed);

CREATE TRIGGER device_added AFTER INSERT ON devices BEGIN
    INSERT INTO device_list SELECT * FROM device_list_source WHERE site = NEW.site AND id = NEW.id;
END;
CREATE TRIGGER device_removed AFTER DELETE ON devices BEGIN
    DELETE FROM device_list WHERE site = OLD.site AND id = OLD.id;
END;
-- The usual reading changes only these columns.
CREATE TRIGGER device_read AFTER UPDATE OF expired_at_ms, metered_at_ms, total, lowest, status ON devices BEGIN
    UPDATE device_list SET expired_at_ms = NEW.expired_at_ms, metered_at_ms = NEW.metered_at_ms, total = NEW.total,
        lowest = NEW.lowest, status = NEW.status,
        heard_ms = CASE WHEN NEW.status = 'offline' THEN 0 ELSE NEW.metered_at_ms END
    WHERE site = NEW.site AND id = NEW.id;
END;
CREATE TRIGGER device_changed AFTER UPDATE ON devices
WHEN (OLD.search, OLD.address, OLD.vendor, OLD.model, OLD.serial, OLD.location, OLD.first_seen_ms)
    IS NOT (NEW.search, NEW.address, NEW.vendor, NEW.model, NEW.serial, NEW.location, NEW.first_seen_ms) BEGIN
    DELETE FROM device_list WHERE site = NEW.site AND id = NEW.id;
    INSERT INTO device_list SELECT * FROM device_list_source WHERE site = NEW.site AND id = NEW.id;
END;

CREATE TRIGGER typed_added AFTER INSERT ON typed BEGIN
    DELETE FROM device_list WHERE site = NEW.site AND id = NEW.device;
    INSERT INTO device_list SELECT * FROM device_list_source WHERE site = NEW.site AND id = NEW.device;
END;
CREATE TRIGGER typed_removed AFTER DELETE ON typed BEGIN
    DELETE FROM device_list WHERE site = OLD.site AND id = OLD.device;
    INSERT INTO device_list SELECT * FROM device_list_source WHERE site = OLD.site AND id = OLD.device;
END;
CREATE TRIGGER typed_changed AFTER UPDATE ON typed BEGIN
    DELETE FROM device_list WHERE site = OLD.site AND id = OLD.device;
    INSERT INTO device_list SELECT * FROM device_list_source WHERE site = OLD.site AND id = OLD.device;
    DELETE FROM device_list WHERE site = NEW.site AND id = NEW.device;
    INSERT INTO device_list SELECT * FROM device_list_source WHERE site = NEW.site AND id = NEW.device;
END;

CREATE TRIGGER equipment_added AFTER INSERT ON equipment BEGIN
    DELETE FROM device_list WHERE site = NEW.site AND id = NEW.device;
    INSERT INTO device_list SELECT * FROM device_list_source WHERE site = NEW.site AND id = NEW.device;
END;
CREATE TRIGGER equipment_removed AFTER DELETE ON equipment BEGIN
    DELETE FROM device_list WHERE site = OLD.site AND id = OLD.device;
    INSERT INTO device_list SELECT * FROM device_list_source WHERE site = OLD.site AND id = OLD.device;
END;
CREATE TRIGGER equipment_changed AFTER UPDATE ON equipment BEGIN
    DELETE FROM device_list WHERE site = OLD.site AND id = OLD.device;
    INSERT INTO device_list SELECT * FROM device_list_source WHERE site = OLD.site AND id = OLD.device;
    DELETE FROM device_list WHERE site = NEW.site AND id = NEW.device;
    INSERT INTO device_list SELECT * FROM device_list_source WHERE site = NEW.site AND id = NEW.device;
END;

-- The sites whose `devices.search` is still that of release 0.1.0, and the last device that was rewritten.
CREATE TABLE search_backfill (
    site      INTEGER PRIMARY KEY,
    after_id  TEXT    NOT NULL
);
INSERT INTO search_backfill (site, after_id) SELECT DISTINCT site, '' FROM device_list;

-- JSON: the number of nodes that run each version. Without its hash, a site sends its report again.
ALTER TABLE site_reports ADD COLUMN node_versions TEXT;
UPDATE site_reports SET report_sha256 = NULL;
