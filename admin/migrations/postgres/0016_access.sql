-- Who made each grant, disabled users, recovery codes, and single sign-on. `../sqlite/0016_access.sql` explains the columns.

ALTER TABLE users ADD COLUMN disabled_at_ms BIGINT;
ALTER TABLE users ADD COLUMN sso_issuer TEXT;
ALTER TABLE users ADD COLUMN sso_subject TEXT;
CREATE UNIQUE INDEX users_by_subject ON users (sso_issuer, sso_subject);

CREATE TABLE recovery_codes (
    owner        BIGINT NOT NULL REFERENCES users (key) ON DELETE CASCADE,
    code_sha256  BYTEA NOT NULL,
    PRIMARY KEY (owner, code_sha256)
);

CREATE TABLE sso_provider (
    one            BIGINT PRIMARY KEY CHECK (one = 1),
    settings       TEXT NOT NULL,
    client_secret  BYTEA NOT NULL
);

ALTER TABLE password_links ADD COLUMN made_by TEXT;
ALTER TABLE sites ADD COLUMN code_made_by TEXT;
ALTER TABLE jobs ADD COLUMN made_by TEXT;
ALTER TABLE api_tokens ADD COLUMN owner BIGINT;

CREATE VIEW user_rights AS
    SELECT u.key, u.role, coalesce(c.customer, 0) AS customer FROM users u LEFT JOIN user_customers c ON c.owner = u.key
    WHERE u.disabled_at_ms IS NULL AND (u.all_customers = 1 OR c.customer IS NOT NULL);

CREATE VIEW suspended_tokens AS
    SELECT t.id FROM api_tokens t LEFT JOIN token_customers c ON c.owner = t.id
    WHERE t.owner IS NOT NULL AND NOT EXISTS
        (SELECT 1 FROM user_rights r WHERE r.key = t.owner AND r.role = 'admin' AND r.customer IN (0, c.customer));

CREATE VIEW grantors AS
    SELECT 'user:' || CAST(key AS TEXT) AS id, role, customer FROM user_rights
    UNION ALL
    SELECT 'token:' || t.id, t.role, coalesce(c.customer, 0) FROM api_tokens t LEFT JOIN token_customers c ON c.owner = t.id
    WHERE (t.all_customers = 1 OR c.customer IS NOT NULL) AND t.id NOT IN (SELECT id FROM suspended_tokens)
        AND (t.expires_at_ms IS NULL OR t.expires_at_ms > extract(epoch FROM now()) * 1000);
