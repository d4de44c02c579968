-- The lock script. It executes a batch of requests atomically, in their order. One script serves all operations: under load, acquires
-- and releases go out together, and two scripts would mean smaller batches.
--
--   KEYS   each request's lock; the incarnation record; the other keys that the requests use, because clusters refuse undeclared keys
--   ARGV   each request, as request.lua describes it; the stamp, as guards.lua describes it
--
-- The reply has an answer for each request. If a request has a deadline, the node's time follows, in microseconds. An answer is one of:
--
--   0 DONE, 1 NOTIFIED                 success; NOTIFIED if a listener, other than a watcher, has received the announcement
--   -1 TOO_LATE, -5 TOO_EARLY          the node's time is outside of the request's window
--   -2 MISSING, -3 FOREIGN             the owner does not hold the lock; FOREIGN if a rival does
--   -4 OTHER_INCARNATION               the node may have lost its keys
--   counter, or {counter, limit}       a grant or a raise; with the limit of other permits, if that differs
--   {ms left, holder, ...}             a refusal; group.lua adds a reason
--   {TAG_QUEUED, older, flags, ...}    a waiter's place, and its refusal
--   {TAG_PARKED, older, flags, ...}    the same if the request is parked, with its nonce after the flags
--   {DONE or NOTIFIED, ms}             a deletion that leaves waiters, and when the caller must check the turn (zero: never)
--   {end, length or ms left}           a completion mark; with the ms left if it has an infix
--   a text                             an error, which fails only this request. "FORMAT" and a key: the value is unknown, and is kept
--
-- Lua allocates a function anew in each call of a script. So this file has none, and only what an uncontended release needs.
-- `require` (script.rs) creates the functions of a file in modules/ when a request first needs them.

local NOTIFIED, DONE, QUEUE, INCARNATION_WIDTH = 1, 0, SUFFIX_QUEUE, 34

-- All databases share the channels, so a channel's name ends with the database's suffix.
local stamp = ARGV[#ARGV]
local channel_suffix = #stamp == INCARNATION_WIDTH and '#free' or '#free' .. stamp:match('^%S*', INCARNATION_WIDTH + 1)

local try, unpack_fields, type = redis.pcall, struct.unpack, type
local answers, now = { DONE }, nil
for i = 1, #ARGV - 1 do
  local key, bytes = KEYS[i], ARGV[i]
  local letter, token, text, start = unpack_fields('<c1c36s', bytes)
  local answer, announcement, request

  -- Execute the request. No answer means success.
  -- A release, a hand-over and a give-back delete the key only if its value is `token`, the owner token (L1).
  local is_release = letter == OP_RELEASE or letter == OP_HAND_OVER or letter == OP_GIVE_BACK
  if is_release and try('GET', key) == token then
    local deleted = try('DEL', key)
    answer, announcement = deleted ~= 1 and type(deleted) == 'table' and deleted.err, text
  else
    local requests = require('request')
    request = requests.decode(key, channel_suffix, bytes, letter, token, text, start)
    answer, announcement = requests.execute(request)
    if request.latest and not now then now = require('call').micros() end
  end

  -- Announce a success (announcement.rs). If the user may not publish, the request still succeeds.
  local is_done = not answer
  if is_done then
    local listeners = announcement ~= '' and try('PUBLISH', key .. channel_suffix, announcement)
    local is_heard = listeners ~= 0 and type(listeners) == 'number'
    -- Watchers do not want the lock, so the client must not leave gaps for them (H8).
    if is_heard and is_release then is_heard = listeners ~= try('PUBLISH', key .. SUFFIX_WATCHERS .. channel_suffix, '') end
    answer = is_heard and NOTIFIED or DONE
  end

  -- After a deletion, pass the lock on to its waiters (W5). Without a queue, only a give-back or a parked request causes work.
  local is_deletion = is_release or request.is_deletion
  local stored = is_deletion and try('GET', key .. QUEUE)
  if stored or is_deletion and letter ~= OP_RELEASE and (letter ~= OP_HAND_OVER or try('GET', key .. SUFFIX_PARKED)) then
    if not request then
      request = require('request').decode(key, channel_suffix, bytes, letter, token, text, start)
      request.has_deleted_key = is_done
    end
    local check_after = require('hand_over')(request, is_done, key .. QUEUE, stored)
    if is_done and check_after then answer = { answer, check_after } end
  end
  answers[i] = answer
end

if now then answers[#ARGV] = now end
return answers
