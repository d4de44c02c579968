-- Grants a lock, or says who holds it: the operations a, s and m, and their forms for a group.

local call, try = require('call'), redis.pcall
local DONE, MISSING, TOKEN_WIDTH = 0, -2, 36

-- Returns the refusal for a key that holds no group. `holder` is the reply to GET. The refusal includes the holder's token, so that
-- contenders can resolve a split vote (W3).
local function held_by(key, holder, why)
  if holder.err then
    local left = require('owner').life_of_foreign_lock(key, holder)
    return left and { left, '' } or holder.err
  end
  local left = try('PTTL', key)
  return call.failed(left) or { left, #holder == TOKEN_WIDTH and holder or '', why }
end

-- Returns the new fencing counter, DONE if the request has none, or an error's text.
local function count(request)
  if request.operation == 's' then return DONE end
  return require('counter').count(request, request.operation == 'a')
end

-- B3: a writer gets a key that is free, or that holds only reservations.
local function take_key(request, queue_refusal)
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
  local counted = count(request)
  -- A grant without its counter is undone (F1).
  if set and type(counted) == 'string' then try('DEL', key) end
  return counted
end

-- B3: adds the owner's entry to a group of readers or permits, or extends that entry.
local function join_group(request, queue_refusal, passes_reservations)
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
  local counted = count(request)
  if type(counted) == 'string' then return counted end
  return groups.write(key, group) or other_limit and { counted, other_limit } or counted
end

-- Returns the request's answer. `queue_refusal` is the answer for a lock that is free, but kept for older waiters (W2).
return function(request, queue_refusal, passes_reservations)
  local grant = request.is_shared and join_group or take_key
  return require('guards').restart_guard(request) or grant(request, queue_refusal, passes_reservations)
end
