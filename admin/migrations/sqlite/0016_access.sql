-- Who made each grant, disabled users, recovery codes, and single sign-on.

ALTER TABLE users ADD COLUMN disabled_at_ms INTEGER;
-- The user's identity at an OpenID provider.
ALTER TABLE users ADD COLUMN sso_issuer TEXT;
ALTER TABLE users ADD COLUMN sso_subject TEXT;
CREATE UNIQUE INDEX users_by_subject ON users (sso_issuer, sso_subject);

-- The unused codes that replace a TOTP code.
CREATE TABLE recovery_codes (
    owner        INTEGER NOT NULL REFERENCES users (key) ON DELETE CASCADE,
    code_sha256  BLOB NOT NULL,
    PRIMARY KEY (owner, code_sha256)
);

CREATE TABLE sso_provider (
    one            INTEGER PRIMARY KEY CHECK (one = 1),
    -- JSON.
    settings       TEXT NOT NULL,
    -- Encrypted with a key that is derived from ca.pem.
    client_secret  BLOB NOT NULL
);

-- An id of `grantors`. NULL: a command, the server or an earlier release made it.
ALTER TABLE password_links ADD COLUMN made_by TEXT;
ALTER TABLE sites ADD COLUMN code_made_by TEXT;
ALTER TABLE jobs ADD COLUMN made_by TEXT;
-- The key of the user on whose rights the token depends. It stays when that user is removed: keys are never reused.
ALTER TABLE api_tokens ADD COLUMN owner INTEGER;

-- The rights of the enabled users. Customer 0 stands for all customers.
CREATE VIEW user_rights AS
    SELECT u.key, u.role, coalesce(c.customer, 0) AS customer FROM users u LEFT JOIN user_customers c ON c.owner = u.key
    WHERE u.disabled_at_ms IS NULL AND (u.all_customers = 1 OR c.customer IS NOT NULL);

-- Tokens whose owner is no longer an admin of all their customers.
CREATE VIEW suspended_tokens AS
    SELECT t.id FROM api_tokens t LEFT JOIN token_customers c ON c.owner = t.id
    WHERE t.owner IS NOT NULL AND NOT EXISTS
        (SELECT 1 FROM user_rights r WHERE r.key = t.owner AND r.role = 'admin' AND r.customer IN (0, c.customer));

-- The rights of all users and tokens that can act now.
CREATE VIEW grantors AS
    SELECT 'user:' || CAST(key AS TEXT) AS id, role, customer FROM user_rights
    UNION ALL
    SELECT 'token:' || t.id, t.role, coalesce(c.customer, 0) FROM api_tokens t LEFT JOIN token_customers c ON c.owner = t.id
    WHERE (t.all_customers = 1 OR c.customer IS NOT NULL) AND t.id NOT IN (SELECT id FROM suspended_tokens)
        AND (t.expires_at_ms IS NULL OR t.expires_at_ms > unixepoch() * 1000);
