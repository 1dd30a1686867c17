-- Once after each grant: shuts out earlier holders for good.
BEGIN ISOLATION LEVEL READ COMMITTED;
SELECT fence('accounts/42', :token);
COMMIT;

-- At the start of every transaction:
BEGIN;
SELECT fence('accounts/42', :token);
UPDATE accounts SET balance = balance - 100 WHERE id = 42;
COMMIT;
