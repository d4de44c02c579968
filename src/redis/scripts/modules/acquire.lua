-- Grants a lock, or says who holds it: OP_ACQUIRE, OP_SET and OP_REPAIR. share.lua has their forms for readers and permits.

-- Returns the refusal for a key that holds no group. `holder` is the reply to GET. The refusal includes the holder's token, so that
-- contenders can resolve a split vote (W3).
local function held_by(key, holder, reason)
  if holder.err then
    local foreign_ttl = require('owner').ttl_of_foreign_lock(key, holder)
    if foreign_ttl then return { foreign_ttl, '' } end
    return holder.err
  end
  local ttl = redis.pcall('PTTL', key)
  if type(ttl) == 'table' then return ttl.err end
  if #holder ~= WIDTH_TOKEN then holder = '' end
  return { ttl, holder, reason }
end

-- Returns the request's answer. If the request must yield to older waiters, `queue_refusal` is its answer for a free lock (W2).
-- `passes_reservations` lets a reader in although a writer has reserved the lock (B7).
return function(request, queue_refusal, passes_reservations)
  if require('guards').is_too_early(request) then return ANSWER_TOO_EARLY end
  if request.is_shared then return require('share')(request, queue_refusal, passes_reservations, held_by) end
  local try, key, token, ttl = redis.pcall, request.key, request.token, request.text

  -- `set` is OK, an error, or false if the key was not set.
  local set = false
  if not queue_refusal then set = try('SET', key, token, 'NX', 'PX', ttl) end
  if not set then
    local holder = try('GET', key)
    if not holder then return queue_refusal or ANSWER_MISSING end
    -- If the key has this owner token, the request was resent, and counts as granted (A7).
    if holder ~= token then
      -- A value as short as a token is no group.
      local group = #holder > WIDTH_TOKEN and require('group').read(key, holder)
      if not group then return held_by(key, holder) end
      local refusal = require('group').against_writer(group) or queue_refusal
      if refusal then return refusal end
      -- The group has only the reservations of waiting writers, which do not block a writer (B3).
      set = try('SET', key, token, 'PX', ttl)
    end
  end
  if set and set.err then return set.err end

  if request.operation == OP_SET then return ANSWER_DONE end
  local counter = require('counter').advance(request)
  -- A grant must advance the fencing counter, so the key is deleted again if that has failed (F1).
  local has_failed = type(counter) == 'string'
  if set and has_failed then try('DEL', key) end
  return counter
end
