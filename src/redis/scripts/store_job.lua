-- Merges a report into a job's record. The report comes from a run, or is another node's copy of the record.
-- docs/design/encodings.md has the format of both.
--
--   KEYS   the record
--   ARGV   the report; for how many ms the node must keep it
--
-- Returns 1 if the record's text has changed, and otherwise 0.

local TOLERANCE = ' overdue_after=%S*'

local function parse(text, life)
  local first_start, last_success, run = text:match('^1 (%d+) (%d+) (.*)$')
  local order, ended = (run or ''):match('^(%d+) (%d+) ')
  if not order then return nil end
  return {
    first_start = tonumber(first_start),
    last_success = tonumber(last_success),
    run = run,
    order = tonumber(order),
    ended = tonumber(ended),
    life = life,
  }
end

-- A deposed host can report after its successor, so the newer run stays, whichever comes last.
local function with_newer_run(stored, report)
  if stored.order ~= report.order then return stored.order > report.order and stored or report end
  return stored.ended > report.ended and stored or report
end

local function with_later_success(stored, report)
  if stored.last_success == report.last_success then return with_newer_run(stored, report) end
  return stored.last_success > report.last_success and stored or report
end

local function merge(stored, report)
  local newer, succeeded = with_newer_run(stored, report), with_later_success(stored, report)
  local run, life = newer.run, newer.life
  -- The tolerance counts from the last success, so a later run that has not succeeded must not replace it.
  if succeeded ~= newer then
    local tolerance = succeeded.run:match(TOLERANCE)
    run = run:gsub(TOLERANCE, '') .. (tolerance or '')
    -- The record must outlast that tolerance, or the job would be forgotten before it is overdue.
    if tolerance then life = math.max(life, succeeded.life) end
  end
  local first_start = math.min(stored.first_start, report.first_start)
  return ('1 %.0f %.0f %s'):format(first_start, succeeded.last_success, run), life
end

local key, text, life = KEYS[1], ARGV[1], tonumber(ARGV[2])
local stored_text = redis.call('GET', key)
if stored_text then
  local remaining = redis.call('PTTL', key)
  local stored = parse(stored_text, remaining > 0 and remaining or life)
  if not stored then return { err = ERROR_FORMAT .. ' ' .. key } end
  text, life = merge(stored, parse(text, life))
end
redis.call('SET', key, text, 'PX', ('%.0f'):format(life))
return text == stored_text and 0 or 1
