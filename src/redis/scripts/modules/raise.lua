-- Raises a lock's counter to `least` (F3). Returns the counter, or an error's text. Returns nothing if the counter is missing, because the
-- node then cannot vouch for the token.

return function(request)
  local call, counters = require('call'), require('counter')
  local try, failed, digits = redis.pcall, call.failed, call.digits
  local to, cell, proposed = request.least, request.cell, request.proposed
  local counter = request.key .. SUFFIX_COUNTER
  local from = tonumber(try('GET', counter))
  local shared = request.in_table > 0 and try('BITFIELD', counters.TABLE, 'GET', 'u53', counters.bit_offset(cell))
  if shared and not failed(shared) and shared[1] > 0 then
    local left, time = try('PTTL', counter), call.micros()
    local clock = proposed > 0 and math.max(counters.trusted_clock(time, proposed), proposed) or time
    if counters.is_far_ahead(cell, to, clock) or counters.advance_cell(cell, 0, to) then
      -- Other locks may have raised the cell further. That is harmless, so reply with the requested value.
      return failed(left) or (from or 0) < to and counters.copy_to_key(counter, left, to, clock) or to
    end
  end
  if not from then return end
  -- Postpone the key's expiry by the same amount: it must not expire before the clocks are well past its value (F5).
  local left = to - from >= 1000 and try('PTTL', counter) or -1
  local failure = failed(left) or left >= 0 and failed(try('PEXPIRE', counter, digits(left + (to - from) / 1000)))
  if failure then return failure end
  -- INCRBY runs even with 0, so that a read-only replica returns an error.
  local raised = try('INCRBY', counter, digits(math.max(to - from, 0)))
  return failed(raised) or raised
end
