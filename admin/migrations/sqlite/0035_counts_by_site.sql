-- Counts and sums by site, so that the pages of a whole fleet need not read its devices.

-- The number of open alerts with the same values. Triggers keep it equal to the view `alert_counts_source`.
CREATE TABLE alert_counts (
    site              INTEGER NOT NULL,
    name              TEXT    NOT NULL,
    managed           INTEGER NOT NULL,
    acknowledged      INTEGER NOT NULL,
    snoozed_until_ms  INTEGER NOT NULL,
    number            INTEGER NOT NULL,
    PRIMARY KEY (site, name, managed, acknowledged, snoozed_until_ms)
) WITHOUT ROWID;

CREATE VIEW alert_counts_source AS
SELECT a.site, a.name, coalesce(e.managed, 1) AS managed, a.acknowledged_at_ms > 0 AS acknowledged, a.snoozed_until_ms, count(*) AS number
FROM alerts a LEFT JOIN equipment e ON e.site = a.site AND e.device = a.device WHERE a.open = 1 GROUP BY 1, 2, 3, 4, 5;

INSERT INTO alert_counts SELECT * FROM alert_counts_source;

-- SQLite has no procedures. An insert into this view adds to a count.
CREATE VIEW alert_count_changes AS SELECT * FROM alert_counts WHERE 0;
CREATE TRIGGER alert_count_changed INSTEAD OF INSERT ON alert_count_changes BEGIN
    INSERT INTO alert_counts VALUES (NEW.site, NEW.name, coalesce(NEW.managed, 1), NEW.acknowledged, NEW.snoozed_until_ms, NEW.number)
    ON CONFLICT (site, name, managed, acknowledged, snoozed_until_ms) DO UPDATE SET number = number + excluded.number;
    DELETE FROM alert_counts WHERE site = NEW.site AND name = NEW.name AND number = 0;
END;

CREATE TRIGGER alert_added AFTER INSERT ON alerts BEGIN
    INSERT INTO alert_count_changes SELECT NEW.site, NEW.name, (SELECT managed FROM equipment WHERE site = NEW.site AND device = NEW.device),
        NEW.acknowledged_at_ms > 0, NEW.snoozed_until_ms, 1 WHERE NEW.open = 1;
END;
CREATE TRIGGER alert_removed AFTER DELETE ON alerts BEGIN
    INSERT INTO alert_count_changes SELECT OLD.site, OLD.name, (SELECT managed FROM equipment WHERE site = OLD.site AND device = OLD.device),
        OLD.acknowledged_at_ms > 0, OLD.snoozed_until_ms, -1 WHERE OLD.open = 1;
END;
CREATE TRIGGER alert_changed AFTER UPDATE OF site, name, device, open, acknowledged_at_ms, snoozed_until_ms ON alerts BEGIN
    INSERT INTO alert_count_changes SELECT NEW.site, NEW.name, (SELECT managed FROM equipment WHERE site = NEW.site AND device = NEW.device),
        NEW.acknowledged_at_ms > 0, NEW.snoozed_until_ms, 1 WHERE NEW.open = 1;
    INSERT INTO alert_count_changes SELECT OLD.site, OLD.name, (SELECT managed FROM equipment WHERE site = OLD.site AND device = OLD.device),
        OLD.acknowledged_at_ms > 0, OLD.snoozed_until_ms, -1 WHERE OLD.open = 1;
END;

-- The alerts of a device move between the counts when it stops or begins to be managed.
CREATE TRIGGER unmanaged_added AFTER INSERT ON equipment BEGIN
    INSERT INTO alert_count_changes SELECT site, name, column1, acknowledged_at_ms > 0, snoozed_until_ms, column2
    FROM alerts INDEXED BY alerts_by_device, (VALUES (0, 1), (1, -1))
    WHERE NEW.managed = 0 AND site = NEW.site AND device = NEW.device AND open = 1;
END;
CREATE TRIGGER unmanaged_removed AFTER DELETE ON equipment BEGIN
    INSERT INTO alert_count_changes SELECT site, name, column1, acknowledged_at_ms > 0, snoozed_until_ms, column2
    FROM alerts INDEXED BY alerts_by_device, (VALUES (1, 1), (0, -1))
    WHERE OLD.managed = 0 AND site = OLD.site AND device = OLD.device AND open = 1;
END;
CREATE TRIGGER unmanaged_changed AFTER UPDATE OF site, device, managed ON equipment BEGIN
    INSERT INTO alert_count_changes SELECT site, name, column1, acknowledged_at_ms > 0, snoozed_until_ms, column2
    FROM alerts INDEXED BY alerts_by_device, (VALUES (1, 1), (0, -1))
    WHERE OLD.managed = 0 AND site = OLD.site AND device = OLD.device AND open = 1;
    INSERT INTO alert_count_changes SELECT site, name, column1, acknowledged_at_ms > 0, snoozed_until_ms, column2
    FROM alerts INDEXED BY alerts_by_device, (VALUES (0, 1), (1, -1))
    WHERE NEW.managed = 0 AND site = NEW.site AND device = NEW.device AND open = 1;
END;

-- JSON: the lines with the most pages, after those in `sums`.
ALTER TABLE ledger_sums ADD COLUMN next_highest TEXT NOT NULL DEFAULT '[]';

-- For an enrolment.
CREATE INDEX sites_by_code ON sites (code_sha256);
CREATE INDEX bill_periods_by_customer ON bill_periods (customer, until_ms);
