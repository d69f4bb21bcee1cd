-- What keeps a Web Admin quick while thousands of sites report.

-- Rises with every batch. `revision` no longer does, if the batch has only further readings of known devices.
ALTER TABLE sites ADD COLUMN intake_revision INTEGER NOT NULL DEFAULT 0;

-- The site's `intake_revision` when the sums were computed, and that time.
ALTER TABLE ledger_sums ADD COLUMN intake_revision INTEGER NOT NULL DEFAULT -1;
ALTER TABLE ledger_sums ADD COLUMN computed_ms INTEGER NOT NULL DEFAULT 0;

-- The site's `intake_revision` up to which its supplies are computed.
ALTER TABLE supply_progress ADD COLUMN intake_revision INTEGER NOT NULL DEFAULT -1;
-- A hash of the device's rows in `supplies` and `cartridges`, and the latest reading that confirmed them.
ALTER TABLE supply_histories ADD COLUMN rows_hash INTEGER;
ALTER TABLE supply_histories ADD COLUMN read_at_ms INTEGER;

-- When the next mail may be sent, for a relay that limits their rate.
ALTER TABLE mail_relay ADD COLUMN next_send_ms INTEGER NOT NULL DEFAULT 0;

UPDATE meter_requests SET expires_at_ms = created_at_ms, due_ms = NULL, code = NULL
WHERE site IN (SELECT key FROM sites WHERE revoked_at_ms IS NOT NULL);
