-- Export layouts, the mail relay, destinations of mail and webhooks, and their queue.
-- `../sqlite/0010_delivery.sql` explains the columns.

CREATE TABLE export_layouts (
    id         TEXT   PRIMARY KEY,
    name       TEXT   NOT NULL,
    customer   BIGINT REFERENCES customers (key) ON DELETE CASCADE,
    columns    TEXT   NOT NULL,
    delimiter  TEXT   NOT NULL
);

CREATE TABLE mail_relay (
    one       BIGINT PRIMARY KEY CHECK (one = 1),
    host      TEXT   NOT NULL,
    port      BIGINT NOT NULL,
    security  TEXT   NOT NULL CHECK (security IN ('starttls', 'tls', 'none')),
    sender    TEXT   NOT NULL,
    login     TEXT,
    password  BYTEA
);

CREATE TABLE destinations (
    id              TEXT   PRIMARY KEY,
    name            TEXT   NOT NULL,
    kind            TEXT   NOT NULL CHECK (kind IN ('mail', 'webhook')),
    address         TEXT   NOT NULL,
    url             BYTEA,
    secret          BYTEA,
    allow_internal  BIGINT NOT NULL,
    all_customers   BIGINT NOT NULL,
    sends           TEXT   NOT NULL CHECK (sends IN ('alerts', 'bills')),
    send_cleared    BIGINT NOT NULL,
    digest_hour     BIGINT,
    format          TEXT   NOT NULL CHECK (format IN ('csv', 'xlsx')),
    layout          TEXT   REFERENCES export_layouts (id),
    delimiter       TEXT,
    lease           TEXT,
    lease_until_ms  BIGINT NOT NULL DEFAULT 0,
    not_before_ms   BIGINT NOT NULL DEFAULT 0,
    failures        BIGINT NOT NULL DEFAULT 0,
    last_error      TEXT,
    last_sent_ms    BIGINT
);

CREATE TABLE destination_customers (
    owner     TEXT   NOT NULL REFERENCES destinations (id) ON DELETE CASCADE,
    customer  BIGINT NOT NULL REFERENCES customers (key),
    PRIMARY KEY (owner, customer)
);

CREATE TABLE deliveries (
    key           BIGINT PRIMARY KEY GENERATED ALWAYS AS IDENTITY,
    destination   TEXT   NOT NULL REFERENCES destinations (id) ON DELETE CASCADE,
    event         TEXT   NOT NULL,
    kind          TEXT   NOT NULL CHECK (kind IN ('open', 'cleared', 'bill', 'test')),
    site          BIGINT,
    alert         TEXT,
    customer      BIGINT,
    from_ms       BIGINT,
    at_ms         BIGINT NOT NULL,
    state         TEXT   NOT NULL DEFAULT 'pending' CHECK (state IN ('pending', 'sent', 'failed')),
    queued_at_ms  BIGINT NOT NULL,
    due_ms        BIGINT,
    attempts      BIGINT NOT NULL DEFAULT 0,
    failing_ms    BIGINT,
    last_error    TEXT,
    closed_at_ms  BIGINT,
    UNIQUE (destination, event)
);
CREATE INDEX deliveries_by_state ON deliveries (destination, state, due_ms);
