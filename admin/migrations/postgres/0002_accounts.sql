-- Customers, users, sessions, scoped tokens and the audit log. `../sqlite/0002_accounts.sql` explains the columns.

CREATE TABLE customers (
    key            BIGINT PRIMARY KEY GENERATED ALWAYS AS IDENTITY,
    name           TEXT   NOT NULL,
    folded         TEXT   COLLATE "C" NOT NULL UNIQUE,
    created_at_ms  BIGINT NOT NULL
);
INSERT INTO customers (name, folded, created_at_ms) VALUES ('Default', 'default', CAST(extract(epoch FROM now()) * 1000 AS BIGINT));

ALTER TABLE sites ADD COLUMN customer BIGINT NOT NULL DEFAULT 1 REFERENCES customers (key);
CREATE INDEX sites_of_customer ON sites (customer);

CREATE TABLE users (
    key            BIGINT PRIMARY KEY GENERATED ALWAYS AS IDENTITY,
    email          TEXT   NOT NULL,
    folded         TEXT   COLLATE "C" NOT NULL UNIQUE,
    role           TEXT   NOT NULL CHECK (role IN ('viewer', 'operator', 'admin')),
    all_customers  BIGINT NOT NULL,
    password_hash  TEXT,
    totp_secret    BYTEA,
    totp_pending   BYTEA,
    totp_step      BIGINT NOT NULL DEFAULT 0,
    created_at_ms  BIGINT NOT NULL,
    last_login_ms  BIGINT
);

CREATE TABLE user_customers (
    owner     BIGINT NOT NULL REFERENCES users (key) ON DELETE CASCADE,
    customer  BIGINT NOT NULL REFERENCES customers (key),
    PRIMARY KEY (owner, customer)
);

CREATE TABLE sessions (
    id             TEXT   COLLATE "C" PRIMARY KEY,
    secret_sha256  BYTEA  NOT NULL,
    owner          BIGINT NOT NULL REFERENCES users (key) ON DELETE CASCADE,
    awaits_code    BIGINT NOT NULL,
    address        TEXT   NOT NULL,
    browser        TEXT   NOT NULL,
    created_at_ms  BIGINT NOT NULL,
    last_seen_ms   BIGINT NOT NULL,
    expires_at_ms  BIGINT NOT NULL
);
CREATE INDEX sessions_of_user ON sessions (owner);

CREATE TABLE password_links (
    secret_sha256  BYTEA  PRIMARY KEY,
    owner          BIGINT REFERENCES users (key) ON DELETE CASCADE,
    expires_at_ms  BIGINT NOT NULL
);

ALTER TABLE api_tokens ADD COLUMN read_only BIGINT NOT NULL DEFAULT 1;
ALTER TABLE api_tokens ADD COLUMN all_customers BIGINT NOT NULL DEFAULT 1;
ALTER TABLE api_tokens ADD COLUMN expires_at_ms BIGINT;
ALTER TABLE api_tokens ADD COLUMN name TEXT;
ALTER TABLE api_tokens ADD COLUMN created_by TEXT;

CREATE TABLE token_customers (
    owner     TEXT   COLLATE "C" NOT NULL REFERENCES api_tokens (id) ON DELETE CASCADE,
    customer  BIGINT NOT NULL REFERENCES customers (key),
    PRIMARY KEY (owner, customer)
);

CREATE TABLE audit (
    key            BIGINT PRIMARY KEY GENERATED ALWAYS AS IDENTITY,
    at_ms          BIGINT NOT NULL,
    actor          TEXT   NOT NULL,
    address        TEXT   NOT NULL,
    action         TEXT   NOT NULL,
    target         TEXT   NOT NULL,
    detail         TEXT   NOT NULL,
    search         TEXT   COLLATE "C" NOT NULL,
    all_customers  BIGINT NOT NULL
);

CREATE TABLE audit_customers (
    owner     BIGINT NOT NULL REFERENCES audit (key) ON DELETE CASCADE,
    customer  BIGINT NOT NULL,
    PRIMARY KEY (owner, customer)
);

CREATE TABLE console (
    one  BIGINT PRIMARY KEY CHECK (one = 1),
    url  TEXT   NOT NULL
);
INSERT INTO console (one, url) VALUES (1, 'http://127.0.0.1:8480');
