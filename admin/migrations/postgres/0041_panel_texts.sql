-- The bit 16 of `privacy` is the text on printers' panels. A site names it when it connects, which a revoked one never does.
UPDATE privacy SET mask = mask | 16, forget = forget | 16, step = 0, after_key = 0, after_id = ''
WHERE site IN (SELECT key FROM sites WHERE revoked_at_ms IS NOT NULL);

INSERT INTO privacy (site, mask, forget, since_ms)
SELECT key, 16, 16, revoked_at_ms FROM sites WHERE revoked_at_ms IS NOT NULL AND key NOT IN (SELECT site FROM privacy);
