-- Links between machines, adjustments in money, and serial numbers without a firmware's suffix.

-- A machine has the price plans and the cost centre of its predecessor, unless it has its own.
CREATE TABLE machine_links (
    key          INTEGER PRIMARY KEY AUTOINCREMENT,
    customer     INTEGER NOT NULL REFERENCES customers (key) ON DELETE CASCADE,
    machine      TEXT    NOT NULL,
    -- Empty if the machine stands in for no other from `first_day` on.
    predecessor  TEXT    NOT NULL,
    -- The day of a replacement. NULL for a merge, which holds for all days.
    first_day    TEXT,
    -- The device that a merge removed. The link ends when it is back.
    site         INTEGER,
    device       TEXT
);
CREATE INDEX machine_links_by_customer ON machine_links (customer);

-- 1: they are those of a predecessor.
ALTER TABLE machine_meters ADD COLUMN is_copy INTEGER NOT NULL DEFAULT 0;

-- In millionths of the currency of the customer's plans; negative for a credit.
ALTER TABLE adjustments ADD COLUMN amount INTEGER NOT NULL DEFAULT 0;

CREATE INDEX bill_periods_by_site ON bill_periods (site, until_ms);

UPDATE OR IGNORE imported_machines SET serial_key = substr(serial_key, 1, instr(serial, '-') - 1)
WHERE instr(serial, '-') IN (8, 14) AND substr(serial, 1, instr(serial, '-') - 1) NOT GLOB '*[^0-9A-Za-z]*'
    AND substr(serial, instr(serial, '-')) GLOB '-[0-9]*-[0-9]*' AND substr(serial, instr(serial, '-')) NOT GLOB '*[^0-9-]*'
    AND serial NOT GLOB '*-*-*-*' AND serial NOT GLOB '*-[0-9][0-9][0-9][0-9]*';
