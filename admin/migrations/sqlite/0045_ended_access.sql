-- Access that stays ended: that of visitors without a login, and that of users whom a restore has brought back.

-- 1 from the first user on, also after the last one is removed.
ALTER TABLE console ADD COLUMN has_had_user INTEGER NOT NULL DEFAULT 0;
UPDATE console SET has_had_user = 1 WHERE EXISTS (SELECT 1 FROM users) OR EXISTS (SELECT 1 FROM sso_provider);

-- 1: the Web Admin has disabled the user after a restore, and no admin has decided on that yet.
ALTER TABLE users ADD COLUMN withheld INTEGER NOT NULL DEFAULT 0;
