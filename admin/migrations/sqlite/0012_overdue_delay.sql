-- How long after its due check-in a site is overdue.
ALTER TABLE sites ADD COLUMN overdue_after_ms INTEGER NOT NULL DEFAULT 120000;
