-- The checks that decide whether this node may vote on a request. The script does not look for evictions, because some services
-- refuse INFO in a script. The client does that (A10).
--
-- The *stamp* is the last argument of a call. It says what the client expects of the node's incarnation record
-- (docs/reference/formats.md):
--   1. The beginning of the record: "1 ", and the incarnation in 32 hexadecimal digits.
--   2. The suffix of this database's channels.
--   3. If the call has a view: a space, the view's ID, and the set's origin. An ID (the record's VERSION) is a version and a nonce.
--   4. For a Sentinel group or a slot: a view as above, zeros if there is none, then a space and the server's run ID.

local micros, stamp, record = require('call').micros, ARGV[#ARGV], redis.pcall('GET', KEYS[#ARGV])
local OTHER_INCARNATION, INCARNATION_WIDTH, ID_WIDTH, VERSION_WIDTH = -4, 34, 16, 8
if record and record.err then record = false end

-- A9: after `latest`, the client has timed out, and may already have sent the deletion that cleans up. Returns the refusal, or false.
local function deadline(request)
  local TOO_LATE = -1
  return request.latest and micros() > request.latest and TOO_LATE
end

-- M2: before `earliest`, a lock that this server has lost may still be held. Returns the refusal, or false.
local function restart_guard(request)
  local TOO_EARLY = -5
  return micros() < request.earliest and TOO_EARLY
end

-- No request changes the record, so one check of M1 and N2 serves the whole call. `run_id` keeps its leading space.
local incarnation, sent_view, run_id, refusal_of_call = stamp, nil, nil, nil
if #stamp > INCARNATION_WIDTH then
  incarnation = stamp:sub(1, INCARNATION_WIDTH)
  sent_view, run_id = stamp:match(' (%d+)(.*)$', INCARNATION_WIDTH + 1)
end

-- M1: the incarnation changes if the server may have lost keys. G12: after a planned fail-over, only the run ID changes.
local is_same_incarnation = record and record:sub(1, INCARNATION_WIDTH) == incarnation
if not is_same_incarnation or run_id and not record:find(run_id, INCARNATION_WIDTH + 1, true) then refusal_of_call = OTHER_INCARNATION end

-- N2: the node refuses a call if its own view is later, or belongs to another set. A call without a view counts as view '0'.
-- A record's last line is its view, if it has one. That line begins with the origin, and ends with "@" and the ID.
local id, sent = not refusal_of_call and record:match('^@(.*)', -ID_WIDTH - 1), sent_view or '0'
if id and id ~= sent:sub(1, ID_WIDTH) then
  local view = record:match('.*\n(.*)')
  local is_same_set = view:match('^%d+') == sent:sub(ID_WIDTH + 1)
  local is_earlier = tonumber(id:sub(1, VERSION_WIDTH)) < tonumber(sent:sub(1, VERSION_WIDTH))
  if not (is_same_set and is_earlier) then refusal_of_call = 'VIEW ' .. view end
end

return { record = record, refusal_of_call = refusal_of_call, deadline = deadline, restart_guard = restart_guard }
