-- A user has settled the pages that withdrawn versions of profiles counted up to this time.
ALTER TABLE split_reviews ADD COLUMN withdrawn_ms INTEGER NOT NULL DEFAULT 0;
