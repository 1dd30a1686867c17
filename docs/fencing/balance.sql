BEGIN ISOLATION LEVEL READ COMMITTED;
SELECT fence('accounts/42', :token, :floor);
COMMIT;

BEGIN;
SELECT fence('accounts/42', :token, :floor);
SELECT balance FROM accounts WHERE id = 42;
COMMIT;
