-- Readings without the texts that repeat. The program moves the stored ones in steps (`store::upgrade::readings`).

-- Otherwise the write-ahead log would get a copy of each page of these indexes.
PRAGMA secure_delete = FAST;
DROP VIEW packed_readings;
DROP INDEX readings_by_device;
DROP INDEX readings_by_site;
DROP INDEX readings_by_face;
-- It is empty once all have been moved.
ALTER TABLE readings RENAME TO former_readings;
ALTER TABLE history DROP COLUMN unpacked_through;

-- A number for the readings of one device.
CREATE TABLE reading_series (
    key     INTEGER PRIMARY KEY,
    site    INTEGER NOT NULL REFERENCES sites (key),
    device  TEXT    NOT NULL,
    UNIQUE (site, device)
);

-- What consecutive readings of a device have in common.
CREATE TABLE reading_origins (
    key         INTEGER PRIMARY KEY,
    site        INTEGER NOT NULL,
    -- Of the other columns. NULL once one of those has changed, so that no new reading gets this row.
    hash        INTEGER,
    series      INTEGER NOT NULL,
    cluster_id  BLOB    NOT NULL,
    -- See `model::reading_id`.
    id_prefix   TEXT    NOT NULL,
    id_offset   INTEGER NOT NULL,
    -- What the device showed of itself. A site's updates name the device that a face belongs to.
    face        TEXT    NOT NULL,
    unit        TEXT    NOT NULL,
    address     TEXT    NOT NULL,
    node        INTEGER NOT NULL,
    epoch       INTEGER NOT NULL,
    late        INTEGER NOT NULL,
    -- The hash in `reading_bases`.
    base        INTEGER NOT NULL,
    -- The devices that had these readings before, the latest first, with spaces between them.
    former_devices  TEXT,
    UNIQUE (site, hash)
);
CREATE INDEX reading_origins_by_face ON reading_origins (site, face) WHERE face <> '';

CREATE TABLE readings (
    key             INTEGER PRIMARY KEY,
    at_ms           INTEGER NOT NULL,
    received_at_ms  INTEGER NOT NULL,
    seq             INTEGER NOT NULL,
    id_number       INTEGER NOT NULL,
    origin          INTEGER NOT NULL,
    -- Those of the origin, for the indexes.
    site            INTEGER NOT NULL,
    series          INTEGER NOT NULL,
    -- The values that the base lacks.
    reading         BLOB    NOT NULL,
    -- What the device had counted by then: an encoded quire.store.v1.Tally.
    tally           BLOB    NOT NULL,
    -- NULL if it follows from the origin, `id_number` and `at_ms`.
    id              TEXT
);
CREATE INDEX readings_by_device ON readings (series, at_ms);
-- The shifts make neighbouring entries equal, which PostgreSQL then stores once.
CREATE INDEX readings_by_site ON readings (site, key >> 13);
CREATE INDEX readings_by_id ON readings (id_number >> 3);

-- Whole readings, in the form that `unpack` takes.
CREATE VIEW packed_readings AS
SELECT r.key, r.key >> 13 AS block, r.site, r.series, r.origin, r.seq, r.at_ms, r.received_at_ms, r.tally, r.id_number,
       coalesce(r.id, o.id_prefix || (r.id_number - o.id_offset) || printf('-%x', r.at_ms)) AS id,
       o.cluster_id, o.face, o.unit, o.address, o.node, o.epoch, o.late, o.former_devices,
       (SELECT device FROM reading_series WHERE key = r.series) AS device,
       CAST(r.reading || (SELECT content FROM reading_bases b WHERE b.site = r.site AND b.hash = o.base) AS BLOB) AS reading
FROM readings r CROSS JOIN reading_origins o ON o.key = r.origin;
