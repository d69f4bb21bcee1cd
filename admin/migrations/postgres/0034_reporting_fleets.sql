-- What keeps a Web Admin quick while thousands of sites report. `../sqlite` describes the columns that both databases have.

ALTER TABLE sites ADD COLUMN intake_revision BIGINT NOT NULL DEFAULT 0;
ALTER TABLE ledger_sums ADD COLUMN intake_revision BIGINT NOT NULL DEFAULT -1, ADD COLUMN computed_ms BIGINT NOT NULL DEFAULT 0;
ALTER TABLE supply_progress ADD COLUMN intake_revision BIGINT NOT NULL DEFAULT -1;
ALTER TABLE supply_histories ADD COLUMN rows_hash BIGINT, ADD COLUMN read_at_ms BIGINT;
ALTER TABLE mail_relay ADD COLUMN next_send_ms BIGINT NOT NULL DEFAULT 0;

-- The day changes with one reading of 24, so the others still update the row within its page.
ALTER TABLE device_list ADD COLUMN heard_day BIGINT GENERATED ALWAYS AS (heard_ms / 86400000) STORED,
    ADD COLUMN has_accents BOOLEAN GENERATED ALWAYS AS (length(search) < octet_length(search)) STORED;
CREATE INDEX device_list_by_heard ON device_list (heard_day);
CREATE INDEX device_list_with_accents ON device_list (has_accents) WHERE has_accents;

DO $$ BEGIN
    CREATE EXTENSION IF NOT EXISTS pg_trgm;
    CREATE INDEX device_list_by_search ON device_list USING gin (search gin_trgm_ops);
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'searches read all devices, because the extension pg_trgm is missing: %', SQLERRM;
END $$;
ANALYZE device_list;

-- The server that makes a day's backup. No backup has this table.
CREATE TABLE daily_backup (
    day       TEXT   NOT NULL,
    server    TEXT   NOT NULL,
    -- Until then no other server takes over.
    until_ms  BIGINT NOT NULL,
    -- When the last one was complete.
    written_ms  BIGINT NOT NULL
);
INSERT INTO daily_backup VALUES ('', '', 0, 0);

UPDATE meter_requests SET expires_at_ms = created_at_ms, due_ms = NULL, code = NULL
WHERE site IN (SELECT key FROM sites WHERE revoked_at_ms IS NOT NULL);
