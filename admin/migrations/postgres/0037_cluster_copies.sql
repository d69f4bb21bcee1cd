-- When a check-in first lacked a node that no operator had removed. It may be a member of another copy of the cluster.
ALTER TABLE nodes ADD COLUMN dropped_at_ms BIGINT;

-- The epoch that was refused last, and since when.
ALTER TABLE sites ADD COLUMN stale_epoch BIGINT;
ALTER TABLE sites ADD COLUMN stale_since_ms BIGINT;
