-- Merges the report of a run into its job's record. docs/design/encodings.md has the format of both.
--
--   KEYS   the record
--   ARGV   the report; for how many ms the node must keep it
--
-- A deposed host can report after its successor, so the newer run stays, whichever comes last.

local function parse(text)
  local first_start, last_success, run = text:match('^1 (%d+) (%d+) (.*)$')
  local order, ended = (run or ''):match('^(%d+) (%d+) ')
  if not order then return nil end
  return { first_start = first_start, last_success = last_success, run = run, order = tonumber(order), ended = tonumber(ended) }
end

local key, life, record = KEYS[1], ARGV[2], parse(ARGV[1])
local text = redis.call('GET', key)
if text then
  local stored = parse(text)
  if not stored then return { err = ERROR_FORMAT .. ' ' .. key } end
  if tonumber(stored.first_start) < tonumber(record.first_start) then record.first_start = stored.first_start end
  if tonumber(stored.last_success) > tonumber(record.last_success) then record.last_success = stored.last_success end
  if stored.order > record.order or stored.order == record.order and stored.ended > record.ended then
    record.run = stored.run
    -- The newer run has chosen the expiry, too.
    local left = redis.call('PTTL', key)
    if left > 0 then life = ('%.0f'):format(left) end
  end
end
return redis.call('SET', key, table.concat({ '1', record.first_start, record.last_success, record.run }, ' '), 'PX', life)
