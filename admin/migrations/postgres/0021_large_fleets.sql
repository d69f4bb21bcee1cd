-- The whole order of the list, because a site raises many alerts at the same time.
DROP INDEX alerts_by_time;
CREATE INDEX alerts_by_time ON alerts (open DESC, raised_at_ms DESC, site, id);
