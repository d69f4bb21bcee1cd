-- The device list: one narrow row for each device, with all that lists filter, search and sort by. Triggers keep it equal to
-- the view `device_list_source`, so no statement of the program writes it.

CREATE TABLE device_list (
    site           BIGINT NOT NULL,
    id             TEXT   COLLATE "C" NOT NULL,
    expired_at_ms  BIGINT NOT NULL,
    managed        BIGINT NOT NULL,
    -- The time of the latest reading; 0 while the site reports the device as offline.
    heard_ms       BIGINT NOT NULL,
    first_seen_ms  BIGINT NOT NULL,
    metered_at_ms  BIGINT NOT NULL,
    total          BIGINT,
    lowest         BIGINT,
    status         TEXT   COLLATE "C",
    make           TEXT   COLLATE "C",
    -- Sort keys: the texts that a page shows, in lower case.
    title          TEXT   COLLATE "C" NOT NULL,
    octets         TEXT   COLLATE "C",
    serial         TEXT   COLLATE "C",
    location       TEXT   COLLATE "C",
    equipment_id   TEXT   COLLATE "C",
    search         TEXT   COLLATE "C" NOT NULL,
    PRIMARY KEY (site, id)
) WITH (fillfactor = 85);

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
-- No column that a reading changes is indexed, so that its update stays in the row's page.

CREATE FUNCTION refresh_device_list(of_site BIGINT, of_device TEXT) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- The site's row is the lock of all writers for that site.
    PERFORM 1 FROM sites WHERE key = of_site FOR NO KEY UPDATE;
    DELETE FROM device_list WHERE site = of_site AND id = of_device COLLATE "C";
    INSERT INTO device_list SELECT * FROM device_list_source WHERE site = of_site AND id = of_device COLLATE "C";
END $$;

CREATE FUNCTION follow_device() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP <> 'UPDATE'
        OR (OLD.search, OLD.address, OLD.vendor, OLD.model, OLD.serial, OLD.location, OLD.first_seen_ms)
        IS DISTINCT FROM (NEW.search, NEW.address, NEW.vendor, NEW.model, NEW.serial, NEW.location, NEW.first_seen_ms)
    THEN
        PERFORM refresh_device_list(coalesce(NEW.site, OLD.site), coalesce(NEW.id, OLD.id));
        RETURN NULL;
    END IF;
    -- The usual reading changes only these columns.
    UPDATE device_list SET expired_at_ms = NEW.expired_at_ms, metered_at_ms = NEW.metered_at_ms, total = NEW.total,
        lowest = NEW.lowest, status = NEW.status,
        heard_ms = CASE WHEN NEW.status = 'offline' THEN 0 ELSE NEW.metered_at_ms END
    WHERE site = NEW.site AND id = NEW.id;
    RETURN NULL;
END $$;
CREATE TRIGGER device_list AFTER INSERT OR UPDATE OR DELETE ON devices FOR EACH ROW EXECUTE FUNCTION follow_device();

CREATE FUNCTION follow_device_labels() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP <> 'INSERT' AND (OLD.site, OLD.device) IS DISTINCT FROM (NEW.site, NEW.device) THEN
        PERFORM refresh_device_list(OLD.site, OLD.device);
    END IF;
    IF TG_OP <> 'DELETE' THEN
        PERFORM refresh_device_list(NEW.site, NEW.device);
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER device_list AFTER INSERT OR UPDATE OR DELETE ON typed FOR EACH ROW EXECUTE FUNCTION follow_device_labels();
CREATE TRIGGER device_list AFTER INSERT OR UPDATE OR DELETE ON equipment FOR EACH ROW EXECUTE FUNCTION follow_device_labels();

-- The sites whose `devices.search` is still that of release 0.1.0, and the last device that was rewritten.
CREATE TABLE search_backfill (
    site      BIGINT PRIMARY KEY,
    after_id  TEXT   COLLATE "C" NOT NULL
);
INSERT INTO search_backfill (site, after_id) SELECT DISTINCT site, '' FROM device_list;

-- JSON: the number of nodes that run each version. Without its hash, a site sends its report again.
ALTER TABLE site_reports ADD COLUMN node_versions TEXT;
UPDATE site_reports SET report_sha256 = NULL;
