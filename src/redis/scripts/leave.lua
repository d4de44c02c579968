-- Removes the registrations that a client owns, when it shuts down (M4).
--
--   KEYS   the registrations; the client's description
--   ARGV   the client's ID; "withdraw" to end its registrations, or "share" to merge each into the shared one of its list

local registrations, now = require('registrations'), require('stored').node_millis()
local registered, failure = registrations.read(KEYS[1], now)
if failure then return { err = failure } end
local withdraws, remaining = ARGV[2] == 'withdraw', {}
for _, registration in ipairs(registered) do
  local is_own = registration.owner == ARGV[1]
  if is_own then registration.owner = nil end
  if not (is_own and withdraws) then remaining[#remaining + 1] = registration end
end
if #remaining < #registered then redis.call('DEL', KEYS[2]) end
registrations.write(KEYS[1], remaining, now)
return 1
