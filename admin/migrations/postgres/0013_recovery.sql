-- Recovery from a restored Web Admin and from copied sites, the causes of missing readings, and the sites' addresses.

-- The latest restore of this database.
CREATE TABLE recovery (
    one            BIGINT PRIMARY KEY CHECK (one = 1),
    -- Counts the restores.
    number         BIGINT NOT NULL,
    noticed_at_ms  BIGINT NOT NULL,
    -- Known only after `quire-admin restore`.
    backup_at_ms   BIGINT,
    -- 1: an admin lets periods become final without the sites that are missing.
    released       BIGINT NOT NULL,
    -- 1: an admin has reviewed it, and Home no longer shows it.
    closed         BIGINT NOT NULL
);
INSERT INTO recovery (one, number, noticed_at_ms, released, closed) VALUES (1, 0, 0, 1, 1);

-- Removed users, revoked tokens and revoked sites. Sites keep the latest rows, and bring them back after a restore.
CREATE TABLE removals (
    fingerprint  BIGINT PRIMARY KEY,
    at_ms        BIGINT NOT NULL,
    -- 1: it came back, and an admin has let it stay.
    kept         BIGINT NOT NULL DEFAULT 0
);
CREATE INDEX removals_by_time ON removals (at_ms, fingerprint);

-- Sites with a certificate of this Web Admin, whose enrolment this database lacks.
CREATE TABLE unknown_sites (
    id              TEXT   PRIMARY KEY,
    cluster_id      BYTEA  NOT NULL,
    cluster_name    TEXT   NOT NULL,
    name            TEXT   NOT NULL,
    -- NULL without a ticket: then the name is only what the site says, and the time that of its first attempt.
    customer        TEXT,
    enrolled_at_ms  BIGINT NOT NULL
);

-- The end of the latest batch. Unlike `through`, it falls when the site is rolled back, and outlasts an enrolment.
ALTER TABLE clusters ADD COLUMN last_through BIGINT;
UPDATE clusters SET last_through = through;
-- During a replay: the time of the last reading that it has brought.
ALTER TABLE clusters ADD COLUMN replay_from_ms BIGINT;
-- 1: the site was told to continue wherever its outbox begins.
ALTER TABLE clusters ADD COLUMN may_skip BIGINT NOT NULL DEFAULT 0;

-- The last `recovery.number` after which the site has caught up, and the outbox number that it must reach for that.
ALTER TABLE sites ADD COLUMN caught_up BIGINT NOT NULL DEFAULT 0;
ALTER TABLE sites ADD COLUMN catch_up_through BIGINT;
-- Streams in a row that a site of an earlier release left right after the welcome.
ALTER TABLE sites ADD COLUMN empty_streams BIGINT NOT NULL DEFAULT 0;
-- Why its attempts fail, as one word, and since when. The next stored message clears both.
ALTER TABLE sites ADD COLUMN refusal TEXT;
ALTER TABLE sites ADD COLUMN refused_since_ms BIGINT;
-- Since when check-ins say that readings wait, without a batch; and 1 once that has lasted too long.
ALTER TABLE sites ADD COLUMN waiting_since_ms BIGINT;
ALTER TABLE sites ADD COLUMN stuck BIGINT NOT NULL DEFAULT 0;
-- When a certificate was last signed on the link.
ALTER TABLE sites ADD COLUMN certified_at_ms BIGINT;
-- Notices, until a user dismisses them.
ALTER TABLE sites ADD COLUMN copies_at_ms BIGINT;
ALTER TABLE sites ADD COLUMN settings_lost_at_ms BIGINT;
-- The address of the Web Admin that it uses, and the one to which it is moving.
ALTER TABLE sites ADD COLUMN link_url TEXT;
ALTER TABLE sites ADD COLUMN link_next_url TEXT;

-- The last two processes that were admitted as this node.
ALTER TABLE nodes ADD COLUMN instance BIGINT;
ALTER TABLE nodes ADD COLUMN former_instance BIGINT;

ALTER TABLE site_reports ADD COLUMN settings_version BIGINT;
-- 1: no node that is online can collect.
ALTER TABLE site_reports ADD COLUMN not_collecting BIGINT NOT NULL DEFAULT 0;
