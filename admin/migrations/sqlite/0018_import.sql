-- Details of customers and sites, and imported machines.

ALTER TABLE customers ADD COLUMN account_number TEXT;
ALTER TABLE customers ADD COLUMN address TEXT;
-- A JSON array.
ALTER TABLE customers ADD COLUMN contacts TEXT;
ALTER TABLE customers ADD COLUMN notes TEXT;
ALTER TABLE sites ADD COLUMN account_number TEXT;
ALTER TABLE sites ADD COLUMN address TEXT;
-- A JSON array.
ALTER TABLE sites ADD COLUMN contacts TEXT;
ALTER TABLE sites ADD COLUMN notes TEXT;
-- The name within its customer, where `name` has the customer's name added to be unique.
ALTER TABLE sites ADD COLUMN short_name TEXT;

-- 1: the last meter that another tool billed. The device's first bill starts here.
ALTER TABLE typed_meters ADD COLUMN opening INTEGER NOT NULL DEFAULT 0;

-- The machines that imports named, for the comparison with what the site finds.
CREATE TABLE imported_machines (
    site        INTEGER NOT NULL REFERENCES sites (key),
    -- The serial number without case, spaces and punctuation.
    serial_key  TEXT    NOT NULL,
    serial      TEXT    NOT NULL,
    address     TEXT,
    PRIMARY KEY (site, serial_key)
) WITHOUT ROWID;
