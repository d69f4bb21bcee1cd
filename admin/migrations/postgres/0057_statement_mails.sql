-- See the file of this name in `../sqlite`.
CREATE TABLE statement_mails (
    customer      BIGINT NOT NULL REFERENCES customers (key) ON DELETE CASCADE,
    month         TEXT   COLLATE "C" NOT NULL,
    until_ms      BIGINT NOT NULL,
    email         TEXT   NOT NULL,
    message_id    TEXT   NOT NULL,
    state         TEXT   NOT NULL,
    queued_at_ms  BIGINT NOT NULL,
    due_ms        BIGINT NOT NULL,
    sent_at_ms    BIGINT,
    last_error    TEXT,
    PRIMARY KEY (month, customer)
);
CREATE INDEX statement_mails_by_due ON statement_mails (state, due_ms);
