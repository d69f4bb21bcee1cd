-- The successor that the device had when the finding was accepted. An accepted `replaced` holds only for that one.
ALTER TABLE accepted_checks ADD COLUMN successor TEXT;

-- For the checks, and for the counts of devices.
CREATE INDEX devices_with_successor ON devices (site, expired_at_ms) WHERE successor IS NOT NULL;
