-- Alerts as a work list, and what was sent about them.

-- 1: raised by the Web Admin, and unknown to the site.
ALTER TABLE alerts ADD COLUMN own INTEGER NOT NULL DEFAULT 0;
-- The highest `raises` that was ever reported. A report with a higher one is a new opening, any other a repetition.
ALTER TABLE alerts ADD COLUMN seen_raises INTEGER NOT NULL DEFAULT 0;
UPDATE alerts SET seen_raises = raises;
ALTER TABLE alerts ADD COLUMN acknowledged_at_ms INTEGER NOT NULL DEFAULT 0;
ALTER TABLE alerts ADD COLUMN snoozed_until_ms INTEGER NOT NULL DEFAULT 0;
-- The user or token that acknowledged or snoozed it.
ALTER TABLE alerts ADD COLUMN handled_by TEXT NOT NULL DEFAULT '';
-- One line a note: time, author and text, with tabs between them.
ALTER TABLE alerts ADD COLUMN notes TEXT NOT NULL DEFAULT '';
-- 1: its opening is to be sent. 2: its opening was sent, and its end was not. 0: neither.
ALTER TABLE alerts ADD COLUMN announced INTEGER NOT NULL DEFAULT 0;
-- Nothing is sent about it before this time.
ALTER TABLE alerts ADD COLUMN quiet_until_ms INTEGER NOT NULL DEFAULT 0;

CREATE INDEX alerts_by_id ON alerts (id);
CREATE INDEX alerts_by_device ON alerts (site, device);
CREATE INDEX alerts_own ON alerts (site) WHERE own = 1 AND open = 1;
CREATE INDEX alerts_to_announce ON alerts (announced, open, quiet_until_ms) WHERE announced > 0;
