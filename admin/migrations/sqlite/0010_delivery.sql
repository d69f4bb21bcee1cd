-- Export layouts, the mail relay, destinations of mail and webhooks, and their queue.

CREATE TABLE export_layouts (
    id         TEXT    PRIMARY KEY,
    name       TEXT    NOT NULL,
    -- NULL: all customers share it.
    customer   INTEGER REFERENCES customers (key) ON DELETE CASCADE,
    -- JSON: the columns in order, each with its header.
    columns    TEXT    NOT NULL,
    delimiter  TEXT    NOT NULL
);

CREATE TABLE mail_relay (
    one       INTEGER PRIMARY KEY CHECK (one = 1),
    host      TEXT    NOT NULL,
    port      INTEGER NOT NULL,
    security  TEXT    NOT NULL CHECK (security IN ('starttls', 'tls', 'none')),
    sender    TEXT    NOT NULL,
    login     TEXT,
    -- Encrypted to the key that is derived from ca.pem.
    password  BLOB
);

CREATE TABLE destinations (
    id              TEXT    PRIMARY KEY,
    name            TEXT    NOT NULL,
    kind            TEXT    NOT NULL CHECK (kind IN ('mail', 'webhook')),
    -- The recipients, or the host of the webhook's URL.
    address         TEXT    NOT NULL,
    -- Both are encrypted to the key that is derived from ca.pem.
    url             BLOB,
    secret          BLOB,
    -- 1 if an admin of all customers entered the URL, which may then lead to an internal address.
    allow_internal  INTEGER NOT NULL,
    -- 0: only those in `destination_customers`.
    all_customers   INTEGER NOT NULL,
    sends           TEXT    NOT NULL CHECK (sends IN ('alerts', 'bills')),
    send_cleared    INTEGER NOT NULL,
    -- The local hour of the daily digest; NULL sends at once.
    digest_hour     INTEGER,
    -- The file of a bill.
    format          TEXT    NOT NULL CHECK (format IN ('csv', 'xlsx')),
    layout          TEXT    REFERENCES export_layouts (id),
    delimiter       TEXT,
    -- Only the server that wrote this random value sends, until the time runs out.
    lease           TEXT,
    lease_until_ms  INTEGER NOT NULL DEFAULT 0,
    -- The end of the pause after a mail or a failure.
    not_before_ms   INTEGER NOT NULL DEFAULT 0,
    -- Failed attempts since the last success, and the reason of the last one.
    failures        INTEGER NOT NULL DEFAULT 0,
    last_error      TEXT,
    last_sent_ms    INTEGER
);

CREATE TABLE destination_customers (
    owner     TEXT    NOT NULL REFERENCES destinations (id) ON DELETE CASCADE,
    customer  INTEGER NOT NULL REFERENCES customers (key),
    PRIMARY KEY (owner, customer)
);

-- The queue and the log. A row refers to an alert or a period, and holds none of their text.
CREATE TABLE deliveries (
    key           INTEGER PRIMARY KEY AUTOINCREMENT,
    destination   TEXT    NOT NULL REFERENCES destinations (id) ON DELETE CASCADE,
    -- Names the event, so that it is queued once.
    event         TEXT    NOT NULL,
    kind          TEXT    NOT NULL CHECK (kind IN ('open', 'cleared', 'bill', 'test')),
    site          INTEGER,
    alert         TEXT,
    customer      INTEGER,
    from_ms       INTEGER,
    -- When the alert changed, or when the period ended.
    at_ms         INTEGER NOT NULL,
    state         TEXT    NOT NULL DEFAULT 'pending' CHECK (state IN ('pending', 'sent', 'failed')),
    queued_at_ms  INTEGER NOT NULL,
    -- The earliest next attempt; NULL until a server has set the time of the digest, in its time zone.
    due_ms        INTEGER,
    attempts      INTEGER NOT NULL DEFAULT 0,
    -- When the first attempt failed.
    failing_ms    INTEGER,
    last_error    TEXT,
    closed_at_ms  INTEGER,
    UNIQUE (destination, event)
);
CREATE INDEX deliveries_by_state ON deliveries (destination, state, due_ms);
