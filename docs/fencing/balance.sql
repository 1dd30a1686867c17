SELECT fence('accounts/42', :token, :floor);
BEGIN;
SELECT fence('accounts/42', :token, :floor);
SELECT balance FROM accounts WHERE id = 42;
COMMIT;
