-- See the file of this name in `../sqlite`.
ALTER TABLE alerts ADD COLUMN own BIGINT NOT NULL DEFAULT 0;
ALTER TABLE alerts ADD COLUMN seen_raises BIGINT NOT NULL DEFAULT 0;
UPDATE alerts SET seen_raises = raises;
ALTER TABLE alerts ADD COLUMN acknowledged_at_ms BIGINT NOT NULL DEFAULT 0;
ALTER TABLE alerts ADD COLUMN snoozed_until_ms BIGINT NOT NULL DEFAULT 0;
ALTER TABLE alerts ADD COLUMN handled_by TEXT NOT NULL DEFAULT '';
ALTER TABLE alerts ADD COLUMN notes TEXT NOT NULL DEFAULT '';
ALTER TABLE alerts ADD COLUMN announced BIGINT NOT NULL DEFAULT 0;
ALTER TABLE alerts ADD COLUMN quiet_until_ms BIGINT NOT NULL DEFAULT 0;

CREATE INDEX alerts_by_id ON alerts (id);
CREATE INDEX alerts_by_device ON alerts (site, device);
CREATE INDEX alerts_own ON alerts (site) WHERE own = 1 AND open = 1;
CREATE INDEX alerts_to_announce ON alerts (announced, open, quiet_until_ms) WHERE announced > 0;
