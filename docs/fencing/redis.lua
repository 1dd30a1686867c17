-- Reads a value, or writes it, unless a later holder of the lock was here:
--     redis-cli -e --eval redis.lua accounts/42 , "$LEASEHOLD_TOKEN" [NEW-VALUE]
local token, value = ARGV[1], ARGV[2]
if not (token and token:match('^[1-9]%d*$')) then
    return redis.error_reply('ERR the token must be a positive decimal number without leading zeros')
end
local lowest = redis.call('HGET', KEYS[1], 'fence')
-- Lua's numbers are exact only up to 2^53, so compare tokens as strings: by length, then by digits.
if lowest and (#token < #lowest or (#token == #lowest and token < lowest)) then
    return redis.error_reply('FENCED token ' .. token .. ' is refused: the lock has passed on')
end
redis.call('HSET', KEYS[1], 'fence', token)
if value then redis.call('HSET', KEYS[1], 'value', value) end
return redis.call('HGET', KEYS[1], 'value')
