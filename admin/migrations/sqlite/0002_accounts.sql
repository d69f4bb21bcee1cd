-- Customers, users, sessions, scoped tokens and the audit log.

-- The default customer has key 1. It can be renamed, but not removed.
CREATE TABLE customers (
    key            INTEGER PRIMARY KEY AUTOINCREMENT,
    name           TEXT    NOT NULL,
    folded         TEXT    NOT NULL UNIQUE,
    created_at_ms  INTEGER NOT NULL
);
INSERT INTO customers (name, folded, created_at_ms) VALUES ('Default', 'default', unixepoch() * 1000);

ALTER TABLE sites ADD COLUMN customer INTEGER NOT NULL DEFAULT 1;
CREATE INDEX sites_of_customer ON sites (customer);

CREATE TABLE users (
    key            INTEGER PRIMARY KEY AUTOINCREMENT,
    email          TEXT    NOT NULL,
    folded         TEXT    NOT NULL UNIQUE,
    role           TEXT    NOT NULL CHECK (role IN ('viewer', 'operator', 'admin')),
    -- 0: only those in `user_customers`.
    all_customers  INTEGER NOT NULL,
    -- Argon2id as a PHC string; NULL until the invitation is accepted.
    password_hash  TEXT,
    totp_secret    BLOB,
    -- A secret that was shown to the user, and that no code has confirmed yet.
    totp_pending   BLOB,
    -- The time step of the last accepted code. Only later codes are accepted.
    totp_step      INTEGER NOT NULL DEFAULT 0,
    created_at_ms  INTEGER NOT NULL,
    last_login_ms  INTEGER
);

CREATE TABLE user_customers (
    owner     INTEGER NOT NULL REFERENCES users (key) ON DELETE CASCADE,
    customer  INTEGER NOT NULL REFERENCES customers (key),
    PRIMARY KEY (owner, customer)
);

CREATE TABLE sessions (
    id             TEXT    PRIMARY KEY,
    secret_sha256  BLOB    NOT NULL,
    owner          INTEGER NOT NULL REFERENCES users (key) ON DELETE CASCADE,
    -- 1: the password was right, and the TOTP code is still missing. Such a session grants nothing.
    awaits_code    INTEGER NOT NULL,
    address        TEXT    NOT NULL,
    browser        TEXT    NOT NULL,
    created_at_ms  INTEGER NOT NULL,
    last_seen_ms   INTEGER NOT NULL,
    expires_at_ms  INTEGER NOT NULL
);
CREATE INDEX sessions_of_user ON sessions (owner);

-- One-time links that set a password. The link for the first admin has no owner.
CREATE TABLE password_links (
    secret_sha256  BLOB    PRIMARY KEY,
    owner          INTEGER REFERENCES users (key) ON DELETE CASCADE,
    expires_at_ms  INTEGER NOT NULL
);

-- The defaults describe the tokens that exist already: they read all customers, whatever their role, and do not expire.
ALTER TABLE api_tokens ADD COLUMN read_only INTEGER NOT NULL DEFAULT 1;
ALTER TABLE api_tokens ADD COLUMN all_customers INTEGER NOT NULL DEFAULT 1;
ALTER TABLE api_tokens ADD COLUMN expires_at_ms INTEGER;
ALTER TABLE api_tokens ADD COLUMN name TEXT;
ALTER TABLE api_tokens ADD COLUMN created_by TEXT;

CREATE TABLE token_customers (
    owner     TEXT    NOT NULL REFERENCES api_tokens (id) ON DELETE CASCADE,
    customer  INTEGER NOT NULL REFERENCES customers (key),
    PRIMARY KEY (owner, customer)
);

-- Names are copied, so that an entry outlives its user and its site's name.
CREATE TABLE audit (
    key            INTEGER PRIMARY KEY AUTOINCREMENT,
    at_ms          INTEGER NOT NULL,
    actor          TEXT    NOT NULL,
    address        TEXT    NOT NULL,
    action         TEXT    NOT NULL,
    target         TEXT    NOT NULL,
    detail         TEXT    NOT NULL,
    -- Actor, address, action, target and detail in lower case.
    search         TEXT    NOT NULL,
    -- 0: it concerns only those in `audit_customers`.
    all_customers  INTEGER NOT NULL
);

CREATE TABLE audit_customers (
    owner     INTEGER NOT NULL REFERENCES audit (key) ON DELETE CASCADE,
    customer  INTEGER NOT NULL,
    PRIMARY KEY (owner, customer)
);

-- Where browsers reach the console, for links that commands print. Changes of users and customers lock this row.
CREATE TABLE console (
    one  INTEGER PRIMARY KEY CHECK (one = 1),
    url  TEXT    NOT NULL
);
INSERT INTO console (one, url) VALUES (1, 'http://127.0.0.1:8480');
