-- Links between machines, adjustments in money, and serial numbers without a firmware's suffix. `../sqlite` describes the tables.

CREATE TABLE machine_links (
    key          BIGINT PRIMARY KEY GENERATED ALWAYS AS IDENTITY,
    customer     BIGINT NOT NULL REFERENCES customers (key) ON DELETE CASCADE,
    machine      TEXT COLLATE "C" NOT NULL,
    predecessor  TEXT COLLATE "C" NOT NULL,
    first_day    TEXT COLLATE "C",
    site         BIGINT,
    device       TEXT COLLATE "C"
);
CREATE INDEX machine_links_by_customer ON machine_links (customer);

ALTER TABLE machine_meters ADD COLUMN is_copy BIGINT NOT NULL DEFAULT 0;
ALTER TABLE adjustments ADD COLUMN amount BIGINT NOT NULL DEFAULT 0;
CREATE INDEX bill_periods_by_site ON bill_periods (site, until_ms);

UPDATE imported_machines i SET serial_key = n.base
FROM (SELECT site, base, min(serial_key) AS serial_key
      FROM (SELECT site, serial_key, substr(serial_key, 1, strpos(serial, '-') - 1) AS base FROM imported_machines
            WHERE serial ~ '^([0-9A-Za-z]{7}|[0-9A-Za-z]{13})-[0-9]{1,3}-[0-9]{1,3}$') s GROUP BY site, base) n
WHERE n.site = i.site AND n.serial_key = i.serial_key
    AND NOT EXISTS (SELECT 1 FROM imported_machines o WHERE o.site = n.site AND o.serial_key = n.base);
