-- Releases, install links and roll-outs.

-- A publisher's signed manifest. Its files are `releases/SHA256` in the data directory.
CREATE TABLE releases (
    version      TEXT    NOT NULL,
    platform     TEXT    NOT NULL,
    manifest     BYTEA   NOT NULL,
    signature    BYTEA   NOT NULL,
    added_at_ms  BIGINT  NOT NULL,
    PRIMARY KEY (version, platform)
);

-- A link is valid only while its code is the site's valid one-time code.
CREATE TABLE install_links (
    site         BIGINT  PRIMARY KEY REFERENCES sites (key),
    code_sha256  BYTEA   NOT NULL UNIQUE
);

-- Only the one with the highest number is carried out.
CREATE TABLE rollouts (
    number         BIGINT  PRIMARY KEY,
    -- Rises with every change, also of its sites, so that of two writers only one succeeds.
    revision       BIGINT  NOT NULL DEFAULT 0,
    version        TEXT    NOT NULL,
    state          TEXT    NOT NULL,
    -- The key of the site that stopped it, or 0.
    stopped_by     BIGINT  NOT NULL DEFAULT 0,
    wave_size      BIGINT  NOT NULL,
    observe_ms     BIGINT  NOT NULL,
    wait_ms        BIGINT  NOT NULL,
    started_at_ms  BIGINT  NOT NULL
);

-- The sites of the latest roll-out.
CREATE TABLE rollout_sites (
    site      BIGINT  PRIMARY KEY REFERENCES sites (key),
    -- JSON of `SiteProgress` in src/releases/rollout/progress.rs.
    progress  TEXT    NOT NULL
);
