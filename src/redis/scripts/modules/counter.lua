-- Fencing counters (F1, F3, F5, F7).
--
-- A lock's counter is the larger of its cell in the table and its counter key. A request has the number of the `cell`, the client's
-- `proposed` time, and `least`, a lower bound for the counter. `in_table` is 1 if the client counts in the cell, and 0 if it counts in
-- the key. Times are in microseconds, and expiries in milliseconds.

local call = require('call')
local try, failed, digits = redis.pcall, call.failed, call.digits
local COUNTER, TABLE, TEN_YEARS, MAX_LEAD, DAY_MS = '#fence', call.prefix .. '#counters:1#views', 315360000000000, 60000000, 86400000

-- A cell has 64 bits, and its counter is the last 53 of them.
local function bit_offset(cell) return ('%d'):format(64 * cell + 64 - 53) end

-- Returns the text of an error. If the key's value caused it, the text is "FORMAT" and the key.
local function counter_error(key, reply)
  return (reply.err:find('not an integer') or reply.err:find('^WRONGTYPE')) and 'FORMAT ' .. key or reply.err
end

-- The table's value, once this call has read it.
local cells

-- Returns a cell, or an error's text. Needs only the right +get. A user who may not read the table counts as earlier versions do.
-- But a parked request runs with another user's rights than its owner's (P3).
local function read_cell(cell, is_parked)
  cells = cells or try('GET', TABLE) or ''
  if failed(cells) then return (is_parked or cells.err:find('^WRONGTYPE')) and counter_error(TABLE, cells) or 0 end
  local value = 0
  for place = 8 * cell + 1, 8 * cell + 8 do value = value * 256 + (cells:byte(place) or 0) end
  return value % 2 ^ 53
end

-- Sets a cell to the larger of `least` and its value plus `step`, and returns the result. Returns false if BITFIELD fails, for example
-- because the user has lost the right to it. The caller then counts in the key, and meets any other error again there.
local function advance_cell(cell, step, least)
  local offset = bit_offset(cell)
  -- BITFIELD has no maximum. But the first INCRBY stops at zero, so the two leave max(cell + step, least).
  local reply = try('BITFIELD', TABLE, 'OVERFLOW', 'SAT',
    'INCRBY', 'u53', offset, digits(step - least), 'INCRBY', 'u53', offset, digits(least))
  cells = nil
  return not failed(reply) and reply[2]
end

-- Stores a cell's value in the counter key, which is all that earlier versions read: if the key exists (`left` is its PTTL), or if the
-- value is ahead of the `clock` from which those versions would start. Returns an error's text, or false.
local function copy_to_key(counter, left, value, clock)
  local lead = math.max(value - clock, 0) / 1000
  if left == -2 and lead == 0 then return false end
  if left == -1 then return failed(try('SET', counter, digits(value))) end
  local life = math.max(left, lead + math.min(100 * lead, DAY_MS), 1)
  return failed(try('SET', counter, digits(value), 'PX', digits(life)))
end

-- Returns whether `value` must stay out of the cell, because it would lift the tokens of the cell's other locks far ahead (F8).
local function is_far_ahead(cell, value, clock, is_parked)
  if value - clock <= MAX_LEAD then return false end
  local shared = read_cell(cell, is_parked)
  return type(shared) == 'number' and value - shared > MAX_LEAD
end

-- Returns the node's time, or the proposed time if the node's clock is far off (F4).
local function trusted_clock(time, proposed) return math.abs(proposed - time) > 1000000 and proposed or time end

-- Advances a lock's counter to the proposed time and to `least`, and by at least one for a grant (F1, E4). Returns the value, or an
-- error's text. `retention` is the life of a counter key, or zero for ever.
local function count(request, is_grant)
  local now, proposed, cell, retention = call.micros(), request.proposed, request.cell, request.retention
  -- A lost counter may have been a second ahead, so skip the rest of the incarnation's first second, which ends at `first_second`.
  -- Afterwards that rest is negative. 1000001 is COUNTER_LEAD of incarnation.rs.
  local clock = trusted_clock(now, proposed)
  local time = math.max(proposed, clock + math.min(request.first_second - now, 1000001))
  local counter, step = request.key .. COUNTER, is_grant and 1 or 0
  local left = try('PTTL', counter)
  if failed(left) then return left.err end
  -- INCR and INCRBY fail on a value that is not an integer, and leave it unchanged.
  local stored = left == -2 and step or is_grant and try('INCR', counter) or try('INCRBY', counter, '0')
  if failed(stored) then return counter_error(counter, stored) end
  -- Clients reject a counter that is ten years ahead. Neither copy it nor renew its expiry, or their attempts would keep it for ever.
  if stored - time >= TEN_YEARS then return stored end
  local least = math.max(stored, time, request.least)

  local value = request.in_table > 0 and (is_far_ahead(cell, least, time, request.is_parked) and least or advance_cell(cell, step, least))
  if value then
    return value - time < TEN_YEARS and copy_to_key(counter, left, value, math.max(clock, proposed)) or value
  end

  if request.is_parked and request.in_table > 0 then return 'the table of counters cannot be written' end
  local shared = read_cell(cell, request.is_parked)
  if type(shared) == 'string' then return shared end
  value = math.max(least, shared + step)
  if value - time >= TEN_YEARS then return value end
  if retention == 0 or left == -1 then return failed(try('SET', counter, digits(value))) or value end
  local life = math.max(left, retention + (value - time) / 1000)
  return failed(try('SET', counter, digits(value), 'PX', digits(life))) or value
end

-- Raises a lock's counter to `least` (F3). Returns the counter, or an error's text. Returns nothing if the counter is missing, because the
-- node then cannot vouch for the token.
local function raise(request)
  local to, cell, proposed = request.least, request.cell, request.proposed
  local counter = request.key .. COUNTER
  local from = tonumber(try('GET', counter))
  local shared = request.in_table > 0 and try('BITFIELD', TABLE, 'GET', 'u53', bit_offset(cell))
  if shared and not failed(shared) and shared[1] > 0 then
    local left, time = try('PTTL', counter), call.micros()
    local clock = proposed > 0 and math.max(trusted_clock(time, proposed), proposed) or time
    if is_far_ahead(cell, to, clock) or advance_cell(cell, 0, to) then
      -- Other locks may have raised the cell further. That is harmless, so reply with the requested value.
      return failed(left) or (from or 0) < to and copy_to_key(counter, left, to, clock) or to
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

return { count = count, raise = raise }
