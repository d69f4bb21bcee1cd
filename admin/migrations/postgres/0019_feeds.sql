-- Meter feeds, statements by mail, meter requests, part numbers and the dealer's logo.
-- `../sqlite/0019_feeds.sql` explains the columns.

ALTER TABLE destinations DROP CONSTRAINT destinations_kind_check;
ALTER TABLE destinations DROP CONSTRAINT destinations_sends_check;
ALTER TABLE deliveries DROP CONSTRAINT deliveries_kind_check;

ALTER TABLE export_layouts ADD COLUMN cells TEXT;

ALTER TABLE destinations ADD COLUMN feed TEXT;
ALTER TABLE destinations ADD COLUMN feed_after_ms BIGINT;
ALTER TABLE destinations ADD COLUMN subscriber BIGINT REFERENCES users (key) ON DELETE CASCADE;

ALTER TABLE console ADD COLUMN meter_request_days BIGINT NOT NULL DEFAULT 0;

CREATE TABLE meter_requests (
    id             TEXT   PRIMARY KEY,
    site           BIGINT NOT NULL REFERENCES sites (key),
    customer       BIGINT NOT NULL REFERENCES customers (key) ON DELETE CASCADE,
    period_end_ms  BIGINT NOT NULL,
    email          TEXT   NOT NULL,
    code_sha256    BYTEA  NOT NULL UNIQUE,
    code           BYTEA,
    made_by        TEXT,
    created_at_ms  BIGINT NOT NULL,
    expires_at_ms  BIGINT NOT NULL,
    mails          BIGINT NOT NULL DEFAULT 0,
    due_ms         BIGINT,
    last_error     TEXT
);
CREATE INDEX meter_requests_by_due ON meter_requests (due_ms);

CREATE TABLE meter_request_devices (
    request  TEXT NOT NULL REFERENCES meter_requests (id) ON DELETE CASCADE,
    device   TEXT NOT NULL,
    PRIMARY KEY (request, device)
);

CREATE TABLE model_parts (
    model  TEXT   NOT NULL,
    slot   BIGINT NOT NULL,
    kind   TEXT   NOT NULL,
    color  TEXT   NOT NULL,
    part   TEXT   NOT NULL,
    PRIMARY KEY (model, slot, kind, color)
);

CREATE TABLE dealer_logo (
    one    BIGINT PRIMARY KEY CHECK (one = 1),
    image  BYTEA  NOT NULL
);
