-- Mail by OAuth, and webhooks of Slack and Teams.

-- JSON: token URL, client ID and scope. With it, `password` holds the client secret.
ALTER TABLE mail_relay ADD COLUMN oauth TEXT;

-- json, slack or teams. NULL for a destination that is no webhook.
ALTER TABLE destinations ADD COLUMN payload TEXT;
-- Slack and Power Automate also run workflows that take Quire's JSON, so a webhook that works keeps it.
UPDATE destinations SET payload = CASE
    WHEN sends = 'alerts' AND address = 'hooks.slack.com' AND last_sent_ms IS NULL THEN 'slack'
    WHEN sends = 'alerts' AND address LIKE '%.webhook.office.com' THEN 'teams'
    ELSE 'json' END
WHERE kind = 'webhook';
