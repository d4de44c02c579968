-- Fencing counters (F1, F3, F5, F7).
--
-- A lock's counter is the larger of its cell in the table and its counter key. A request has the number of the `cell`, the client's
-- `proposed` time, and `least`, a lower bound for the counter. `in_table` is 1 if the client counts in the cell, and 0 if it counts in
-- the key. Times are in microseconds, and expiries in milliseconds.
-- This file has what most grants need. counter_key.lua and raise.lua have the rest.

local call = require('call')
-- The module's table, as in queue.lua.
local counters

-- A cell has 64 bits, and its counter is the last 53 of them.
local function bit_offset(cell) return ('%d'):format(64 * cell + 64 - 53) end

-- Sets a cell to the larger of `least` and its value plus `step`, and returns the result. Returns false if BITFIELD fails, for example
-- because the user has lost the right to it. The caller then counts in the key, and meets any other error again there.
local function advance_cell(cell, step, least)
  local offset = counters.bit_offset(cell)
  -- BITFIELD has no maximum. But the first INCRBY stops at zero, so the two leave max(cell + step, least).
  local reply = redis.pcall('BITFIELD', counters.TABLE, 'OVERFLOW', 'SAT',
    'INCRBY', 'u53', offset, call.digits(step - least), 'INCRBY', 'u53', offset, call.digits(least))
  call.cells = nil
  return not reply.err and reply[2]
end

-- Returns whether `value` must stay out of the cell, because it would lift the tokens of the cell's other locks far ahead (F8).
local function is_far_ahead(cell, value, clock, is_parked)
  local MAX_LEAD = 60000000
  if value - clock <= MAX_LEAD then return false end
  local shared = require('counter_key').read_cell(cell, is_parked)
  return type(shared) == 'number' and value - shared > MAX_LEAD
end

-- Returns the node's time, or the proposed time if the node's clock is far off (F4).
local function trusted_clock(time, proposed) return math.abs(proposed - time) > 1000000 and proposed or time end

-- Stores a cell's value in the counter key, which is all that earlier versions read: if the key exists (`left` is its PTTL), or if the
-- value is ahead of the `clock` from which those versions would start. Returns an error's text, or false.
local function copy_to_key(counter, left, value, clock)
  if left == -2 and value <= clock then return false end
  return require('counter_key').store_copy(counter, left, value, clock)
end

-- Advances a lock's counter to the proposed time and to `least`, and by at least one for a grant (F1, E4). Returns the value, or an
-- error's text.
local function count(request)
  local is_grant = request.operation == 'a'
  local try, TEN_YEARS = redis.pcall, counters.TEN_YEARS
  local now, proposed, cell = call.micros(), request.proposed, request.cell
  -- A lost counter may have been a second ahead, so skip the rest of the incarnation's first second, which ends at `first_second`.
  -- Afterwards that rest is negative. 1000001 is COUNTER_LEAD of incarnation.rs.
  local clock = counters.trusted_clock(now, proposed)
  local time = math.max(proposed, clock + math.min(request.first_second - now, 1000001))
  local counter, step = request.key .. '#fence', is_grant and 1 or 0
  local left, stored = try('PTTL', counter), step
  if left ~= -2 then
    if call.failed(left) then return left.err end
    -- INCR and INCRBY fail on a value that is not an integer, and leave it unchanged.
    stored = is_grant and try('INCR', counter) or try('INCRBY', counter, '0')
    if call.failed(stored) then return require('counter_key').error(counter, stored) end
  end
  -- Clients reject a counter that is ten years ahead. Neither copy it nor renew its expiry, or their attempts would keep it for ever.
  if stored - time >= TEN_YEARS then return stored end
  local least = math.max(stored, time, request.least)

  local value = request.in_table > 0
    and (counters.is_far_ahead(cell, least, time, request.is_parked) and least or counters.advance_cell(cell, step, least))
  if not value then return require('counter_key').count(request, counter, left, step, least, time) end
  return value - time < TEN_YEARS and counters.copy_to_key(counter, left, value, math.max(clock, proposed)) or value
end

counters = { count = count, bit_offset = bit_offset, advance_cell = advance_cell, is_far_ahead = is_far_ahead, copy_to_key = copy_to_key,
  trusted_clock = trusted_clock, TABLE = call.prefix .. '#counters:1#views', TEN_YEARS = 315360000000000 }
return counters
