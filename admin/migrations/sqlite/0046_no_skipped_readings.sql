-- Every accepted site can resend what a restore has lost, so none continues with a gap.

ALTER TABLE clusters DROP COLUMN may_skip;
ALTER TABLE sites DROP COLUMN empty_streams;
