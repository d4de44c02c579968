-- After a split vote, an attempt gives its grants back. This restores its entry, and wakes only the oldest waiter (W3). On a node that has
-- missed the holder's key, each further woken waiter would be granted, and would have to give its grant back, too.

-- With `has_changed_expiry`, waiters may be asleep until the expiry of the key that was given back.
return function(request, queue, has_changed_expiry)
  local queues = require('queue')
  local index = queues.put(request, queue, queues.decode_entry(request.bytes, request.entry_start))
  if index > 0 then require('start_turns')(request, queue, 0, 1) end
  if has_changed_expiry then require('wake_ups').tell_backups(request, queue, 1, LIMIT_SHORTEST_TURN_MS, LIMIT_SHORTEST_TURN_MS) end
  queues.write(queue)
end
