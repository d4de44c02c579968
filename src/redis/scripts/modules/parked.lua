-- Executes a waiter's parked acquire after a release (P2 to P5). park.lua has stored the value: "1", the waiter's entry, the incarnation
-- record, a zero byte, a nonce, and the request without its change of the queue.

-- Returns the parked request and its nonce. Returns nothing if the request must not run.
local function read_request(release, value, queue)
  -- The request must still be the first entry's, and the node must not have restarted or changed its view meanwhile (P2).
  -- The waiter's stamp was checked when the request was parked, so an unchanged record stands in for that check.
  local guards = require('guards')
  if not guards.record then return end
  local head = '1' .. queue.entries:sub(1, WIDTH_ENTRY) .. guards.record .. '\0'
  if value:sub(1, #head) ~= head then return end
  -- A value that is too short raises an error, which must not fail the release.
  local is_readable, nonce, letter, token, text, start = pcall(struct.unpack, '<c16c1c36s', value, #head + 1)
  local is_acquire = letter == OP_ACQUIRE or letter == OP_SET
  if not is_readable or not is_acquire then return end
  local is_whole, request = pcall(require('request').decode, release.key, release.channel_suffix, value, letter, token, text, start)
  if not is_whole or guards.is_too_late(request) then return end
  -- The request runs with the releasing user's ACL permissions, so it must not fall back to the counter key, which may be lower (P3).
  request.is_parked = true
  return request, nonce
end

-- Returns whether the queue's first entry has got the lock. That entry is then removed.
return function(release, queue, value)
  local request, nonce = read_request(release, value, queue)
  if not request then return false end

  -- A dead waiter would block the lock for a whole TTL, so test whether the waiter still listens (P4).
  local call, queues = require('call'), require('queue')
  local client, number = queues.head_at(queue.entries, 0)
  local listeners = call.tell(client, release.channel_suffix, '')
  if type(listeners) ~= 'number' or listeners == 0 then return false end

  local answer = require('acquire')(request)
  -- A grant is ANSWER_DONE or a fencing counter. All other codes are negative.
  local is_grant = type(answer) == 'number' and answer >= ANSWER_DONE
  if not is_grant then return false end
  redis.pcall('DEL', release.key .. SUFFIX_PARKED)
  call.tell(client, release.channel_suffix, WAKE_GRANT .. number .. nonce .. call.digits(answer))
  queues.remove(queue, 0, ' ' .. client .. number)

  -- The next waiter asks at once, to park its own request. The youngest waiter must learn the new holder's expiry. Every waiter polls
  -- within LIMIT_LONGEST_PAUSE_MS, so the youngest is told only if the TTL is shorter (P5).
  if queue.length > 0 then
    local next_delay_ms, youngest_delay_ms = 0, nil
    if tonumber(request.text) <= LIMIT_LONGEST_PAUSE_MS then youngest_delay_ms = LIMIT_SHORTEST_TURN_MS end
    require('wake_ups').tell_backups(release, queue, 0, next_delay_ms, youngest_delay_ms)
  end
  return true
end
