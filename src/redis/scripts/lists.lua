-- Returns the node lists that clients have registered, each followed by the ms until it expires. KEYS: the registrations.

local registrations, now = require('registrations'), require('stored').node_millis()
local registered, failure = registrations.read(KEYS[1], now)
if failure then return { err = failure } end
local answer = {}
for _, registration in ipairs(registrations.by_list(registered)) do
  answer[#answer + 1] = registration.list
  answer[#answer + 1] = ('%.0f'):format(registration.ends - now)
end
return answer
