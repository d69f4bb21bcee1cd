-- Releases, install links and roll-outs.

-- A publisher's signed manifest. Its files are `releases/SHA256` in the data directory.
CREATE TABLE releases (
    version      TEXT    NOT NULL,
    platform     TEXT    NOT NULL,
    manifest     BLOB    NOT NULL,
    signature    BLOB    NOT NULL,
    added_at_ms  INTEGER NOT NULL,
    PRIMARY KEY (version, platform)
);

-- A link is valid only while its code is the site's valid one-time code.
CREATE TABLE install_links (
    site         INTEGER PRIMARY KEY REFERENCES sites (key),
    code_sha256  BLOB    NOT NULL UNIQUE
);

-- Only the one with the highest number is carried out.
CREATE TABLE rollouts (
    number         INTEGER PRIMARY KEY,
    -- Rises with every change, also of its sites, so that of two writers only one succeeds.
    revision       INTEGER NOT NULL DEFAULT 0,
    version        TEXT    NOT NULL,
    state          TEXT    NOT NULL,
    -- The key of the site that stopped it, or 0.
    stopped_by     INTEGER NOT NULL DEFAULT 0,
    wave_size      INTEGER NOT NULL,
    observe_ms     INTEGER NOT NULL,
    wait_ms        INTEGER NOT NULL,
    started_at_ms  INTEGER NOT NULL
);

-- The sites of the latest roll-out.
CREATE TABLE rollout_sites (
    site      INTEGER PRIMARY KEY REFERENCES sites (key),
    -- JSON of `SiteProgress` in src/releases/rollout/progress.rs.
    progress  TEXT    NOT NULL
);
