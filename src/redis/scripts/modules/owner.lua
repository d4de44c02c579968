-- The operations of a lock's owner. Where a key holds a group, they act on the owner's entry.
-- They write even if nothing changes, so that a read-only replica returns an error.

local call = require('call')
local try, failed, digits = redis.pcall, call.failed, call.digits
local DONE, MISSING, FOREIGN = 0, -2, -3

-- A7: returns the ms left of another library's non-string lock, such as a hash, or false. `failure` is the reply to GET.
-- A key with an expiry is taken for a lock, and one without for data. TYPE is not used, because the user may lack that permission.
local function life_of_foreign_lock(key, failure)
  local left = failure.err:find('^WRONGTYPE') and try('PTTL', key)
  return type(left) == 'number' and left >= 0 and left
end

-- Returns the refusal if the request's owner does not hold the lock. Otherwise returns nil, and the group if the key holds one.
local function check_owner(request)
  local holder = try('GET', request.key)
  if holder == request.token then return end
  if not holder then return MISSING end
  if failed(holder) then return life_of_foreign_lock(request.key, holder) and FOREIGN or holder.err end
  local groups = require('group')
  local group = groups.read(holder)
  if not group then return FOREIGN end
  if groups.has(group, request.token) then return nil, group end
  -- A release reports an entry that its holder should have excluded (E7).
  return request.is_deletion and groups.has_rival(group, request.holder_kind) and FOREIGN or MISSING
end

-- Sets the life of the owner's key or entry to `wanted` ms, if `choose` (math.max or math.min) prefers that to the present life.
-- A key without an expiry gets one. Returns an error's text, or false.
local function set_life(request, group, choose, wanted)
  if group then
    local groups = require('group')
    return groups.write(request.key, groups.with_expiry(group, request.token, choose, call.millis() + wanted))
  end
  local left = try('PTTL', request.key)
  if failed(left) then return left.err end
  if left >= 0 and choose(left, wanted) == left then wanted = digits(left) end
  return failed(try('PEXPIRE', request.key, wanted))
end

-- E1: an extension never shortens a life.
local function extend(request)
  local refusal, group = check_owner(request)
  if refusal then return refusal end
  local too_early = require('guards').restart_guard(request)
  -- A promoted replica may have missed the release of this detached lease, so the key is left to expire (G6).
  if too_early and request.may_be_released > 0 then return too_early end
  -- Right after a data loss, the key is extended, but the answer must not count towards a quorum (M2).
  return set_life(request, group, math.max, request.text) or too_early or DONE
end

-- L4: a release during the minimum hold never lengthens a life.
local function keep(request)
  local refusal, group = check_owner(request)
  return refusal or set_life(request, group, math.min, digits(request.keep_ms)), request.text
end

-- The release of a reader, a permit or a reservation. It also says why any other release is refused.
local function leave_group(request)
  local refusal, group = check_owner(request)
  if refusal then return refusal end
  local groups, announcement = require('group'), request.text
  local rest, share = groups.without_entry(group, request.token)
  -- The lock is not free while other readers remain, so announce "abandoned" (g) instead of "free" (B8).
  if announcement ~= '' and share == 'r' and groups.has(rest, 'r') then announcement = 'g' .. request.token end
  return groups.write(request.key, rest), announcement
end

-- F3: only the owner raises the counter.
local function fence(request)
  local refusal, group = check_owner(request)
  if refusal then return refusal end
  local raised = require('raise')(request) or MISSING
  -- Other readers or permits may have raised the counter further. That is harmless, so reply with the requested value (B6).
  if group and type(raised) == 'number' and raised > 0 then return request.least end
  return raised
end

-- L5: a mark stays if it ends later than the new one, unless the period has changed or the end is implausible.
local function outlasts(stored_end, stored_length, request)
  return stored_length == request.mark_length and stored_end > request.mark_end and stored_end <= request.latest_end
end

-- Reads a completion mark: that of the last period whose work is done (L5), or that of an occurrence (L6). If `mark_end` is not zero,
-- the owner first stores that mark for `life` ms.
local function mark(request)
  local marks, infix, stores = require('marks'), request.text, request.mark_end > 0
  local name, backup = request.key .. infix .. SUFFIX_DONE, call.prefix .. '#marks:' .. digits(request.backup_number) .. SUFFIX_VIEWS
  local refusal = check_owner(request)
  local stored, left = marks.read(name, backup)
  -- An existing mark is returned even to a client without the lock's key, because a mark on any node proves that the work is done.
  if refusal and (stores or stored == false) then return refusal end
  if stored == nil then return left end
  local ends, length = (stored or '0:0'):match('^(%d+):(%d+)$')
  ends, length = tonumber(ends), tonumber(length)
  if stores and not outlasts(ends, length, request) then
    ends, length, left = request.mark_end, request.mark_length, request.life
    local failure = marks.store(name, backup, digits(ends) .. ':' .. digits(length), left, request.may_evict > 0)
    if failure then return failure end
  elseif left == -1 and infix:find('^#for:') then
    -- Version 0.2.1 stored this mark without an expiry. A scheduler's key can recur, so set one. If that fails, the next read tries again.
    marks.store(name, backup, stored, length, request.may_evict > 0)
  end
  if ends == 0 or length == 0 then return DONE end
  return { ends, infix ~= '' and left >= 0 and math.max(left, 1) or length }
end

-- V2: stores the leader's owner token and term, and announces them if they are new.
local function proclaim(request)
  local refusal = check_owner(request)
  if refusal then return refusal end
  local name, term = request.key .. SUFFIX_TERM, ('%s%016.0f'):format(request.token, request.term)
  local before = try('GET', name)
  if failed(before) and not before.err:find('^WRONGTYPE') then return before.err end
  local is_term = before and #before == #term and before:find('^[%x-]+$')
  if before and not (is_term and before:find('^%d+$', #request.token + 1)) then return 'FORMAT ' .. name end
  return failed(try('SET', name, term, 'PX', request.text)), before ~= term and 't' or ''
end

return { extend = extend, keep = keep, leave_group = leave_group, fence = fence, mark = mark, proclaim = proclaim,
  life_of_foreign_lock = life_of_foreign_lock }
