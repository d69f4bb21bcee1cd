-- Bills that wait for their findings, and printers that nobody has named. `../sqlite` describes the columns.

ALTER TABLE customers ADD COLUMN held_until_ms BIGINT;
ALTER TABLE customers ADD COLUMN held_since_ms BIGINT;
ALTER TABLE customers ADD COLUMN held_text TEXT COLLATE "C";

CREATE INDEX imported_machines_by_serial ON imported_machines (serial_key);

ALTER TABLE sites ADD COLUMN named_until_ms BIGINT NOT NULL DEFAULT 0;
UPDATE sites SET named_until_ms = coalesce(ended_ms, 0);
