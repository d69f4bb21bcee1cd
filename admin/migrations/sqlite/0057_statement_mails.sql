-- The latest mail of each month's statement to a customer's contact. A row holds nothing of the statement itself.
CREATE TABLE statement_mails (
    customer      INTEGER NOT NULL REFERENCES customers (key) ON DELETE CASCADE,
    month         TEXT    NOT NULL,
    -- The end of the last period on it. A further bill in the month makes a new statement.
    until_ms      INTEGER NOT NULL,
    email         TEXT    NOT NULL,
    message_id    TEXT    NOT NULL,
    -- `pending`, `sent` or `failed`.
    state         TEXT    NOT NULL,
    queued_at_ms  INTEGER NOT NULL,
    -- The earliest next attempt.
    due_ms        INTEGER NOT NULL,
    sent_at_ms    INTEGER,
    -- NULL during an attempt.
    last_error    TEXT,
    PRIMARY KEY (month, customer)
);
CREATE INDEX statement_mails_by_due ON statement_mails (state, due_ms);
