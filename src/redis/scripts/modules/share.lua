-- B3: adds the owner's entry to a group of readers or permits, or extends that entry. `held_by` is that of acquire.lua.

local call, try = require('call'), redis.pcall

return function(request, queue_refusal, passes_reservations, held_by)
  local groups, key, token = require('group'), request.key, request.token
  local ttl, share, overtakes = request.text:match('^(%d+) ([^!]+)(!?)$')
  local holder, is_permit = try('GET', key), share:find('/')
  local group = not holder and '' or groups.read(holder)
  if not group then return held_by(key, holder, is_permit and groups.LOCK) end
  local refusal, other_limit
  if groups.has(group, token) then
    group = groups.with_expiry(group, token, math.max, call.millis() + ttl)
  else
    local against = is_permit and groups.against_permit or groups.against_reader
    refusal, other_limit = against(group, share, overtakes == '!', passes_reservations)
    -- It is no use to suggest another permit if the free ones are kept for others.
    local _, _, why = unpack(refusal or {})
    if queue_refusal and (not refusal or why == groups.PERMIT) then return queue_refusal end
    if refusal then return refusal end
    group = groups.with_entry(group, token, share, call.millis() + ttl)
  end
  local DONE = 0
  local counted = request.operation == OP_SET and DONE or require('counter').count(request)
  if type(counted) == 'string' then return counted end
  return groups.write(key, group) or other_limit and { counted, other_limit } or counted
end
