-- Bills that wait for their findings, and printers that nobody has named.

-- The end of the customer's period that is on hold, when that hold began, and the period and its findings in words.
ALTER TABLE customers ADD COLUMN held_until_ms INTEGER;
ALTER TABLE customers ADD COLUMN held_since_ms INTEGER;
ALTER TABLE customers ADD COLUMN held_text TEXT;

CREATE INDEX imported_machines_by_serial ON imported_machines (serial_key);

-- The devices on the site's final bills up to this time count as named.
ALTER TABLE sites ADD COLUMN named_until_ms INTEGER NOT NULL DEFAULT 0;
UPDATE sites SET named_until_ms = coalesce(ended_ms, 0);
