-- What readings have in common: all but their numbers and the panel's text (`model::packed_reading`).
CREATE TABLE reading_bases (
    site    BIGINT NOT NULL,
    hash    BIGINT NOT NULL,
    content BYTEA NOT NULL,
    PRIMARY KEY (site, hash)
);
-- With a base, `reading` has only the values. Without one it is whole.
ALTER TABLE readings ADD COLUMN base BIGINT;

-- Readings in the form that `unpack` takes.
CREATE VIEW packed_readings AS
SELECT key, cluster_id, id, site, seq, device, unit, address, at_ms, node, epoch, late, received_at_ms, face, tally,
       CASE WHEN base IS NULL THEN reading ELSE
           reading || (SELECT content FROM reading_bases WHERE reading_bases.site = readings.site AND hash = readings.base)
       END AS reading
FROM readings;

-- The server packs the readings up to this key in the background, newest first.
ALTER TABLE history ADD COLUMN unpacked_through BIGINT NOT NULL DEFAULT 0;
UPDATE history SET unpacked_through = (SELECT coalesce(max(key), 0) FROM readings);
