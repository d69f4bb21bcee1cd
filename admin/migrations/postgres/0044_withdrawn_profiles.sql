-- A user has settled the pages that withdrawn versions of profiles counted up to this time.
ALTER TABLE split_reviews ADD COLUMN withdrawn_ms BIGINT NOT NULL DEFAULT 0;
