-- Reads a value, or writes it, unless a later holder of the lock was here:
--     redis-cli -e --eval redis.lua accounts/42 , "$LEASEHOLD_TOKEN" [NEW-VALUE]
-- With a shared lock, give "$LEASEHOLD_TOKEN:$LEASEHOLD_FLOOR".

-- Lua's numbers are exact only up to 2^53, so compare tokens as strings: by length, then by digits.
local function below(a, b) return #a < #b or (#a == #b and a < b) end
local given, value = ARGV[1] or '', ARGV[2]
local token, floor = given:match('^([1-9]%d*):([1-9]%d*)$')
if not token then token, floor = given:match('^[1-9]%d*$'), given end
if not token or below(token, floor) or below('9223372036854775807', token) then
    return redis.error_reply('ERR expected TOKEN or TOKEN:FLOOR, positive decimal numbers below 2^63')
end
local lowest = redis.call('HGET', KEYS[1], 'fence') or ''
if below(token, lowest) then
    return redis.error_reply('FENCED token ' .. token .. ' is refused: the lock has passed on')
end
if below(lowest, floor) then redis.call('HSET', KEYS[1], 'fence', floor) end
if value then redis.call('HSET', KEYS[1], 'value', value) end
return redis.call('HGET', KEYS[1], 'value')
