-- The new device that has taken this one's address at its site, and when. They end with its next reading.
ALTER TABLE devices ADD COLUMN successor TEXT;
ALTER TABLE devices ADD COLUMN succeeded_at_ms BIGINT;
