-- Returns the number of node lists that clients have registered, and then each list with the ms until it expires.
-- KEYS: the registrations. The number keeps stored text from the first place of the reply (T17).

local registrations, now = require('registrations'), require('stored').node_millis()
local registered, failure = registrations.read(KEYS[1], now)
if failure then return { err = failure } end
local lists = registrations.by_list(registered)
local answer = { #lists }
for _, registration in ipairs(lists) do
  answer[#answer + 1] = registration.list
  answer[#answer + 1] = ('%.0f'):format(registration.ends - now)
end
return answer
