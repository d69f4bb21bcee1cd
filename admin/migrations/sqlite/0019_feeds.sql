-- Meter feeds, statements by mail, meter requests, part numbers and the dealer's logo.

-- These columns get further values. SQLite drops a CHECK only together with its column.
ALTER TABLE destinations RENAME COLUMN kind TO checked;
ALTER TABLE destinations ADD COLUMN kind TEXT NOT NULL DEFAULT '';
UPDATE destinations SET kind = checked;
ALTER TABLE destinations DROP COLUMN checked;
ALTER TABLE destinations RENAME COLUMN sends TO checked;
ALTER TABLE destinations ADD COLUMN sends TEXT NOT NULL DEFAULT '';
UPDATE destinations SET sends = checked;
ALTER TABLE destinations DROP COLUMN checked;
ALTER TABLE deliveries RENAME COLUMN kind TO checked;
ALTER TABLE deliveries ADD COLUMN kind TEXT NOT NULL DEFAULT '';
UPDATE deliveries SET kind = checked;
ALTER TABLE deliveries DROP COLUMN checked;

-- JSON: the date pattern, the decimals and the meter codes.
ALTER TABLE export_layouts ADD COLUMN cells TEXT;

-- JSON: the schedule and the age limit of a meter feed.
ALTER TABLE destinations ADD COLUMN feed TEXT;
-- The feed is due at the first scheduled time after this one.
ALTER TABLE destinations ADD COLUMN feed_after_ms INTEGER;
-- The user who asked for these statements.
ALTER TABLE destinations ADD COLUMN subscriber INTEGER REFERENCES users (key) ON DELETE CASCADE;

-- Missing meters are requested so many days before a period ends; 0: only by a user.
ALTER TABLE console ADD COLUMN meter_request_days INTEGER NOT NULL DEFAULT 0;

CREATE TABLE meter_requests (
    id             TEXT    PRIMARY KEY,
    site           INTEGER NOT NULL REFERENCES sites (key),
    -- The request is void once the site belongs to another customer.
    customer       INTEGER NOT NULL REFERENCES customers (key) ON DELETE CASCADE,
    period_end_ms  INTEGER NOT NULL,
    email          TEXT    NOT NULL,
    code_sha256    BLOB    NOT NULL UNIQUE,
    -- Encrypted to the key that is derived from ca.pem; NULL after the last mail.
    code           BLOB,
    -- The user or token on whose rights the link depends; NULL for a scheduled request.
    made_by        TEXT,
    created_at_ms  INTEGER NOT NULL,
    expires_at_ms  INTEGER NOT NULL,
    -- The mails that the relay accepted, and the time of the next attempt.
    mails          INTEGER NOT NULL DEFAULT 0,
    due_ms         INTEGER,
    last_error     TEXT
);
CREATE INDEX meter_requests_by_due ON meter_requests (due_ms);

CREATE TABLE meter_request_devices (
    request  TEXT NOT NULL REFERENCES meter_requests (id) ON DELETE CASCADE,
    device   TEXT NOT NULL,
    PRIMARY KEY (request, device)
);

-- The dealer's part number for one supply of a model. `color` is empty for a supply without one.
CREATE TABLE model_parts (
    model  TEXT    NOT NULL,
    slot   INTEGER NOT NULL,
    kind   TEXT    NOT NULL,
    color  TEXT    NOT NULL,
    part   TEXT    NOT NULL,
    PRIMARY KEY (model, slot, kind, color)
);

CREATE TABLE dealer_logo (
    one    INTEGER PRIMARY KEY CHECK (one = 1),
    image  BLOB    NOT NULL
);
