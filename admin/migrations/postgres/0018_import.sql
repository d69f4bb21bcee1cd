-- Details of customers and sites, and imported machines.

ALTER TABLE customers ADD COLUMN account_number TEXT;
ALTER TABLE customers ADD COLUMN address TEXT;
ALTER TABLE customers ADD COLUMN contacts TEXT;
ALTER TABLE customers ADD COLUMN notes TEXT;
ALTER TABLE sites ADD COLUMN account_number TEXT;
ALTER TABLE sites ADD COLUMN address TEXT;
ALTER TABLE sites ADD COLUMN contacts TEXT;
ALTER TABLE sites ADD COLUMN notes TEXT;
-- The name within its customer, where `name` has the customer's name added to be unique.
ALTER TABLE sites ADD COLUMN short_name TEXT;

ALTER TABLE typed_meters ADD COLUMN opening BIGINT NOT NULL DEFAULT 0;

CREATE TABLE imported_machines (
    site        BIGINT NOT NULL REFERENCES sites (key),
    serial_key  TEXT   COLLATE "C" NOT NULL,
    serial      TEXT   NOT NULL,
    address     TEXT,
    PRIMARY KEY (site, serial_key)
);
