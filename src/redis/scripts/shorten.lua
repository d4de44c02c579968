-- Shortens the expiry of all registrations, for an operator (M8).
--
--   KEYS   the registrations
--   ARGV   for how many ms more they last at most; the key prefix

local registrations, now = require('registrations'), require('stored').node_millis()
local registered, failure = registrations.read(KEYS[1], now)
if failure then return { err = failure } end
for _, registration in ipairs(registered) do
  registration.ends = math.min(registration.ends, now + ARGV[1])
  if registration.owner then redis.call('PEXPIRE', ARGV[2] .. registration.owner .. SUFFIX_CLIENT, ARGV[1]) end
end
registrations.write(KEYS[1], registered, now)
return 1
