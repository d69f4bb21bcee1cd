-- The pages and amounts of each customer's recent months. They are derived from the bills, and can be deleted at any time.
CREATE TABLE month_totals (
    -- One row has 0 and an empty month. It holds all months, summed over all customers.
    customer         INTEGER NOT NULL,
    month            TEXT    NOT NULL,
    -- Changes with all that the totals depend on, except for further readings, which raise `intake_revision`.
    stamp            TEXT    NOT NULL,
    intake_revision  INTEGER NOT NULL,
    computed_ms      INTEGER NOT NULL,
    -- The machines without an equipment ID at that time.
    missing_ids      INTEGER NOT NULL,
    -- JSON, with one object for each currency.
    totals           TEXT    NOT NULL,
    PRIMARY KEY (customer, month)
);
