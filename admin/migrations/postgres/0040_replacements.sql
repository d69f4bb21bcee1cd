-- Replaced printers in checks and counts. `../sqlite` describes the column.
ALTER TABLE accepted_checks ADD COLUMN successor TEXT;

CREATE INDEX devices_with_successor ON devices (site, expired_at_ms) WHERE successor IS NOT NULL;
