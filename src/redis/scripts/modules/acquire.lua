-- Grants a lock, or says who holds it: OP_ACQUIRE, OP_SET and OP_REPAIR. share.lua has their forms for a group.

-- Returns the refusal for a key that holds no group. `holder` is the reply to GET. The refusal includes the holder's token, so that
-- contenders can resolve a split vote (W3).
local function held_by(key, holder, why)
  local TOKEN_WIDTH = 36
  if holder.err then
    local left = require('owner').life_of_foreign_lock(key, holder)
    return left and { left, '' } or holder.err
  end
  local left = redis.pcall('PTTL', key)
  if type(left) == 'table' then return left.err end
  return { left, #holder == TOKEN_WIDTH and holder or '', why }
end

-- Returns the request's answer. `queue_refusal` is the answer for a lock that is free, but kept for older waiters (W2).
return function(request, queue_refusal, passes_reservations)
  local DONE, MISSING, TOKEN_WIDTH = 0, -2, 36
  local try = redis.pcall
  local too_early = require('guards').restart_guard(request)
  if too_early then return too_early end
  if request.is_shared then return require('share')(request, queue_refusal, passes_reservations, held_by) end

  -- B3: a writer gets a key that is free, or that holds only reservations.
  local key, token, ttl = request.key, request.token, request.text
  -- `set` is false, OK or an error. An error is returned below, before anything is counted.
  local set = not queue_refusal and try('SET', key, token, 'NX', 'PX', ttl)
  local holder = set and token or try('GET', key)
  if not holder then return queue_refusal or MISSING end
  -- Only another value can refuse the request. With this owner token, the request was resent, and counts as granted (A7).
  if holder ~= token then
    -- A token is too short for a group.
    local group = #holder > TOKEN_WIDTH and require('group').read(holder)
    if not group then return held_by(key, holder) end
    local refusal = require('group').against_writer(group) or queue_refusal
    if refusal then return refusal end
    set = try('SET', key, token, 'PX', ttl)
  end
  if set and set.err then return set.err end
  local counted = request.operation == OP_SET and DONE or require('counter').count(request)
  -- A grant without its counter is undone (F1).
  if set and type(counted) == 'string' then try('DEL', key) end
  return counted
end
