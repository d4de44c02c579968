-- Raises a lock's counter to the request's `least`, because another node's counter has given the attempt a larger fencing token (F3).

local call, counters = require('call'), require('counter')
local try, error_of, digits = redis.pcall, call.error_of, call.digits

-- Raises the lock's cell, and brings the counter key up to it. `in_key` is that key's value, if any. Returns the counter, or an error's
-- text. Returns nothing if the cell is empty or cannot be used.
local function raise_cell(request, key, in_key)
  local to = request.least
  local cell = try('BITFIELD', counters.TABLE, 'GET', TEXT_CELL_TYPE, counters.bit_offset(request.cell))
  if error_of(cell) or cell[1] == 0 then return end
  local ttl, clock = try('PTTL', key), call.micros()
  if request.proposed > 0 then clock = math.max(counters.trusted_clock(clock, request.proposed), request.proposed) end
  if not counters.is_far_ahead(request, to, clock) then
    local raised = counters.advance_cell(request.cell, 0, to)
    if not raised then return end
  end
  if error_of(ttl) then return ttl.err end
  if (in_key or 0) < to then
    local failure = counters.copy_to_key(key, ttl, to, clock)
    if failure then return failure end
  end
  -- Other locks may have raised the cell further. That is harmless, so reply with the requested value.
  return to
end

-- Raises the counter key. Returns the counter, or an error's text.
local function raise_key(key, from, to)
  -- Postpone the key's expiry by the same amount: the key must not expire before the clocks are well past its value (F5).
  local lead_ms = (to - from) / 1000
  if lead_ms >= 1 then
    local ttl = try('PTTL', key)
    if error_of(ttl) then return ttl.err end
    if ttl >= 0 then
      local reply = try('PEXPIRE', key, digits(ttl + lead_ms))
      if error_of(reply) then return reply.err end
    end
  end
  -- INCRBY runs even with 0, so that a read-only replica returns an error.
  local raised = try('INCRBY', key, digits(math.max(to - from, 0)))
  return error_of(raised) or raised
end

-- Returns the counter, or an error's text. A node that has lost the counter cannot vouch for the token.
return function(request)
  local key = request.key .. SUFFIX_COUNTER
  local in_key = tonumber(try('GET', key))
  if request.in_table > 0 then
    local answer = raise_cell(request, key, in_key)
    if answer then return answer end
  end
  if not in_key then return ANSWER_MISSING end
  return raise_key(key, in_key, request.least)
end
