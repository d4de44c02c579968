-- Removes the registrations that a client owns, when it shuts down (M4).
--
--   KEYS   the registrations; the client's description
--   ARGV   the client's ID; the act
--
-- The act is "withdraw" to end the client's registrations and delete its description, or "share" to merge each registration into the
-- shared one of its list. "withdraw-in-min-hold" is like "withdraw", but a merged owner's description stays, to name its lock's holder.

local registrations, now = require('registrations'), require('stored').node_millis()
local registered, failure = registrations.read(KEYS[1], now)
if failure then return { err = failure } end
local withdraws, remaining = ARGV[2] ~= 'share', {}
for _, registration in ipairs(registered) do
  local is_own = registration.owner == ARGV[1]
  if is_own then registration.owner = nil end
  if not (is_own and withdraws) then remaining[#remaining + 1] = registration end
end
if ARGV[2] == 'withdraw' or #remaining < #registered then redis.call('DEL', KEYS[2]) end
registrations.write(KEYS[1], remaining, now)
return 1
