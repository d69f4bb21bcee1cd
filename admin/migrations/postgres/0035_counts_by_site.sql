-- Counts and sums by site, so that the pages of a whole fleet need not read its devices. `../sqlite` describes the columns.

-- Another server may be writing. Its transactions begin with a site, so they wait here, and hold no lock that is needed below.
LOCK TABLE sites IN EXCLUSIVE MODE;

CREATE TABLE alert_counts (
    site              BIGINT NOT NULL,
    name              TEXT   NOT NULL,
    managed           BIGINT NOT NULL,
    acknowledged      BIGINT NOT NULL,
    snoozed_until_ms  BIGINT NOT NULL,
    number            BIGINT NOT NULL,
    PRIMARY KEY (site, name, managed, acknowledged, snoozed_until_ms)
);

CREATE VIEW alert_counts_source AS
SELECT a.site, a.name, coalesce(e.managed, 1) AS managed, CAST(a.acknowledged_at_ms > 0 AS INTEGER) AS acknowledged, a.snoozed_until_ms,
       count(*) AS number
FROM alerts a LEFT JOIN equipment e ON e.site = a.site AND e.device = a.device WHERE a.open = 1 GROUP BY 1, 2, 3, 4, 5;

CREATE FUNCTION count_alert(alert alerts, is_managed BIGINT, change BIGINT) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    remaining BIGINT;
BEGIN
    INSERT INTO alert_counts AS c
    VALUES (alert.site, alert.name, coalesce(is_managed, 1), CAST(alert.acknowledged_at_ms > 0 AS INTEGER), alert.snoozed_until_ms, change)
    ON CONFLICT (site, name, managed, acknowledged, snoozed_until_ms) DO UPDATE SET number = c.number + change
    RETURNING number INTO remaining;
    IF remaining = 0 THEN
        DELETE FROM alert_counts WHERE site = alert.site AND name = alert.name AND number = 0;
    END IF;
END $$;

-- Counts are written only under the lock of their site's row, so they add no order of locks. Every writer of alerts holds it
-- already, and the trigger `device_list` takes it for every writer of equipment.
CREATE FUNCTION follow_alert() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF (OLD.site, OLD.name, OLD.device, OLD.open, OLD.acknowledged_at_ms, OLD.snoozed_until_ms)
        = (NEW.site, NEW.name, NEW.device, NEW.open, NEW.acknowledged_at_ms, NEW.snoozed_until_ms)
    THEN
        RETURN NULL;
    END IF;

    PERFORM 1 FROM sites WHERE key IN (OLD.site, NEW.site) FOR NO KEY UPDATE;
    IF NEW.open = 1 THEN
        PERFORM count_alert(NEW, (SELECT managed FROM equipment WHERE site = NEW.site AND device = NEW.device COLLATE "C"), 1);
    END IF;
    IF OLD.open = 1 THEN
        PERFORM count_alert(OLD, (SELECT managed FROM equipment WHERE site = OLD.site AND device = OLD.device COLLATE "C"), -1);
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER alert_counts AFTER INSERT OR DELETE OR UPDATE OF site, name, device, open, acknowledged_at_ms, snoozed_until_ms ON alerts
FOR EACH ROW EXECUTE FUNCTION follow_alert();

CREATE FUNCTION follow_unmanaged() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM 1 FROM sites WHERE key IN (OLD.site, NEW.site) FOR NO KEY UPDATE;
    IF OLD.managed = 0 THEN
        PERFORM count_alert(a, 1, 1), count_alert(a, 0, -1) FROM alerts a
        WHERE a.site = OLD.site AND a.device = OLD.device COLLATE "default" AND a.open + 0 = 1;
    END IF;
    IF NEW.managed = 0 THEN
        PERFORM count_alert(a, 0, 1), count_alert(a, 1, -1) FROM alerts a
        WHERE a.site = NEW.site AND a.device = NEW.device COLLATE "default" AND a.open + 0 = 1;
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER alert_counts AFTER INSERT OR DELETE OR UPDATE OF site, device, managed ON equipment
FOR EACH ROW EXECUTE FUNCTION follow_unmanaged();

INSERT INTO alert_counts SELECT * FROM alert_counts_source;

ALTER TABLE ledger_sums ADD COLUMN next_highest TEXT COLLATE "C" NOT NULL DEFAULT '[]';

-- For an enrolment, and for the pages of one site.
CREATE INDEX sites_by_code ON sites (code_sha256);
CREATE INDEX sites_by_any_name ON sites (folded);
CREATE INDEX bill_periods_by_customer ON bill_periods (customer, until_ms);
CREATE INDEX sites_revoked ON sites (key) WHERE revoked_at_ms IS NOT NULL;
-- For the count of missing meters.
CREATE INDEX machine_sources_not_holding ON machine_sources (site, device) WHERE role <> 0;
-- For the count of supplies, which finds the devices that are not managed in `equipment_unmanaged`.
CREATE INDEX device_list_expired ON device_list (site, id) WHERE expired_at_ms > 0;
DROP INDEX device_list_not_supplied;
