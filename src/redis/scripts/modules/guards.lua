-- The checks that decide whether this node may vote on a request. The script does not look for evictions, because some services
-- refuse INFO in a script. The client does that (A10).
--
-- The *stamp* is the last argument of a call. It says what the client expects of the node's incarnation record
-- (docs/design/encodings.md):
--   1. The beginning of the record: "1 ", and the incarnation in 32 hexadecimal digits.
--   2. The suffix of this database's channels.
--   3. If the call has a view, which is a version of the node list: a space, the view's ID, and the origin, which identifies the node set.
--      An ID is a version number and a nonce.
--   4. For a Sentinel group or a slot: a view as above, zeros if there is none, then a space and the server's run ID.

local micros, stamp, record = require('call').micros, ARGV[#ARGV], redis.pcall('GET', KEYS[#ARGV])
if record and record.err then record = false end

-- After `latest`, the client has timed out, and may already have sent the deletion that cleans up. A key must not be set then (A9).
local function is_too_late(request) return request.latest and micros() > request.latest end

-- The restart guard: before `earliest`, a lock that this server has lost may still be held (M2).
local function is_too_early(request) return micros() < request.earliest end

-- No request changes the record, so the following checks serve the whole call. `run_id` keeps its leading space.
local incarnation, sent_view, run_id = stamp, nil, nil
if #stamp > WIDTH_INCARNATION then
  incarnation = stamp:sub(1, WIDTH_INCARNATION)
  sent_view, run_id = stamp:match(' (%d+)(.*)$', WIDTH_INCARNATION + 1)
end

local refusal_of_call
if not record or record:sub(1, WIDTH_INCARNATION) ~= incarnation then
  -- The incarnation changes if the server may have lost keys (M1).
  refusal_of_call = ANSWER_OTHER_INCARNATION
elseif run_id and not record:find(run_id, WIDTH_INCARNATION + 1, true) then
  -- After a planned failover, only the run ID changes (G12).
  refusal_of_call = ANSWER_OTHER_INCARNATION
else
  -- A client with an outdated node list could form a quorum of its own. So the node refuses a call if its own view is later, or belongs
  -- to another set (N2). A record's last line is its view, if it has one. That line begins with the origin, and ends with "@" and the ID.
  local stored_id = record:match('^@(.*)', -WIDTH_VIEW_ID - 1)
  sent_view = sent_view or '0'
  if stored_id and stored_id ~= sent_view:sub(1, WIDTH_VIEW_ID) then
    local VERSION_WIDTH = 8
    local stored_view = record:match('.*\n(.*)')
    local is_same_set = stored_view:match('^%d+') == sent_view:sub(WIDTH_VIEW_ID + 1)
    local is_earlier = tonumber(stored_id:sub(1, VERSION_WIDTH)) < tonumber(sent_view:sub(1, VERSION_WIDTH))
    if not (is_same_set and is_earlier) then refusal_of_call = ERROR_VIEW .. stored_view end
  end
end

return { record = record, refusal_of_call = refusal_of_call, is_too_late = is_too_late, is_too_early = is_too_early }
